// Called by scripts/console.cjs: runs the commands of docs/develop/http-api.md against `anabranch dev`, and then schemathesis.

const assert = require("node:assert/strict");
const { execFile, spawn } = require("node:child_process");
const fs = require("node:fs");
const { createInterface } = require("node:readline");
const run = require("node:util").promisify(execFile);

// A request can fit the schema and still be wrong, such as one with a made-up cursor. And `dev` has no log-in.
const NOT_CHECKED = "positive_data_acceptance,ignored_auth";

async function address(dev) {
  for await (const line of createInterface({ input: dev.stdout })) {
    if (line.includes("export HTTP_EU=")) return line.split("=")[1];
  }
  throw new Error("dev has ended before it printed the address of the HTTP API");
}

async function followThePage(url) {
  const commands = [...fs.readFileSync("docs/develop/http-api.md", "utf8").matchAll(/^\$ (curl .*)\n(.*)/gm)];
  assert(commands.length >= 8);
  for (const [, command, shown] of commands) {
    const wanted = new RegExp(`^${shown.replace(/[[\]{}.]/g, "\\$&").replaceAll("…", ".*")}\n$`);
    // On a busy machine, a new aggregate or group is not ready within the wait of one request.
    let told;
    for (let tries = 0; tries < 30 && (!told || /"unavailable"|"deliveries":\[\]/.test(told)); tries++) {
      told = (await run("sh", ["-c", command], { env: { PATH: process.env.PATH, HTTP_EU: url } })).stdout;
    }
    assert.match(told, wanted);
  }
}

module.exports = async function checkContract(binary, work, port) {
  const dev = spawn(binary, ["dev", "--port", port, "--data", `${work}/dev`], { stdio: ["ignore", "pipe", "inherit"], env: {} });
  process.once("exit", () => dev.kill("SIGKILL"));
  const url = await address(dev);
  await run(binary, ["homes", "declare", "show", "eu", "--wait", "--endpoint", `http://127.0.0.1:${port + 1}`], { env: {} });
  await followThePage(url);
  // A subscription has no end to wait for.
  const options = `--url ${url} --exclude-path-regex /follow$ --checks all --exclude-checks ${NOT_CHECKED} ` +
    `--phases ${process.env.PHASES ?? "examples,fuzzing"} --max-examples ${process.env.EXAMPLES ?? 10} ` +
    "--generation-deterministic --suppress-health-check all --request-timeout 60 " +
    // A read may poll for 30 s.
    "--max-response-time 60";
  const checking = run(`${work}/venv/bin/schemathesis`, ["run", `${url}/v1/openapi.yaml`, ...options.split(" ")], { cwd: work, env: {} });
  process.once("exit", () => checking.child.kill("SIGKILL"));
  const { stdout } = await checking.catch((error) => assert.fail(`${error.message}${error.stdout}`));
  console.log(`schemathesis: ${stdout.match(/\d+ generated.*/)?.[0]}`);
  dev.kill("SIGKILL");
};
