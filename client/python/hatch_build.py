"""Generates the package `anabranch.v1` from the .proto files, while the wheel is built."""
from pathlib import Path

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Generate(BuildHookInterface):
    def initialize(self, version, build_data):
        # An sdist has its own copy of the files.
        in_sdist = Path(self.root, "PKG-INFO").exists()
        proto = Path(self.root, "proto" if in_sdist else "../../proto").resolve()
        if self.target_name == "sdist":
            build_data["force_include"][str(proto / "anabranch/v1")] = "proto/anabranch/v1"
            return
        outputs = [f"--{kind}_out={self.root}/src" for kind in ("python", "pyi", "grpc_python")]
        files = [str(file) for file in proto.glob("anabranch/v1/*.proto")]
        if protoc.main(["protoc", f"--proto_path={proto}", *outputs, *files]) != 0:
            raise RuntimeError(f"cannot compile the .proto files in {proto}")
        build_data["artifacts"].append("src/anabranch/v1")
