// Builds dist/: generates types from the .proto files, and compiles. npm runs this when it installs or packs.
import { execSync } from "node:child_process";
import { existsSync, rmSync, writeFileSync } from "node:fs";

const run = (command) => execSync(command, { stdio: "inherit" });

// `npm install FOLDER` links to the folder, and does not install the folder's own dependencies.
if (!existsSync("node_modules/typescript")) run("npm ci --prefix . --include=dev --ignore-scripts --no-audit");
for (const folder of ["dist", "src/generated"]) rmSync(folder, { recursive: true, force: true });

const services = [
  "aggregates", "cluster", "groups", "classes", "conflicts", "residency", "retention", "timers", "transactions", "workers",
];
const files = services.map((name) => `anabranch/v1/${name}.proto`);
// These options must match those in src/rpc.ts.
run(
  "proto-loader-gen-types --longs=Number --enums=String --defaults --oneofs --importFileExtension=.js " +
    `--grpcLib=@grpc/grpc-js -I ../../proto src -O src/generated ${files.join(" ")} details.proto`,
);

// The schema becomes a module, because a bundler would leave .proto files behind.
const { default: protobuf } = await import("protobufjs");
const schema = new protobuf.Root();
schema.resolvePath = (_, file) => (file === "details.proto" ? `src/${file}` : `../../proto/${file}`);
schema.loadSync([...files, "details.proto"]);

// Recorded events stay bytes, which src/recorded.ts decodes when they are used.
schema.lookupType("anabranch.v1.ReadResponse.Batch").fields.events.type = "bytes";
schema.lookupType("anabranch.v1.Delivery").fields.event.type = "bytes";
writeFileSync(
  "src/generated/anabranch/v1/RecordedEvent.ts",
  "export type RecordedEvent = Uint8Array;\nexport type RecordedEvent__Output = Buffer;\n",
);

writeFileSync("src/generated/schema.ts", `export const schema: object = ${JSON.stringify(schema)};\n`);
run("tsc");
