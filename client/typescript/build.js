// Builds dist/: generates types from the .proto files, and compiles. npm runs this when it installs or packs.
import { execSync } from "node:child_process";
import { cpSync, existsSync } from "node:fs";

const run = (command) => execSync(command, { stdio: "inherit" });

// `npm install FOLDER` links to the folder, and does not install the folder's own dependencies.
if (!existsSync("node_modules/typescript")) run("npm ci --prefix . --include=dev --ignore-scripts --no-audit");
cpSync("../../proto/anabranch", "dist/anabranch", { recursive: true });
cpSync("src/details.proto", "dist/details.proto");
// These options must match those in src/nodes.ts.
run(
  "proto-loader-gen-types --longs=Number --enums=String --defaults --oneofs --importFileExtension=.js " +
    "--grpcLib=@grpc/grpc-js -I dist -O src/generated " +
    "anabranch/v1/aggregates.proto anabranch/v1/groups.proto anabranch/v1/transactions.proto details.proto",
);
run("tsc");
