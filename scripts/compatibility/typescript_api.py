"""Prints a module that compiles only if today's TypeScript client can stand in for the declarations in a folder."""
import re
import sys
from pathlib import Path

folder = Path(sys.argv[1])
print(f'import type * as Old from "./{folder}/index.js";')
print("""import type * as New from "anabranch";
type Fits<Wanted, Given extends Wanted> = Given;""")
# tsc lets a method narrow its parameters, and any function drop some. As tuples, they are compared strictly.
# Each side has aliases of its own, or tsc would compare only their arguments.
for side in ("Old", "New"):
    print(f"type {side}Call<T> = T extends (...args: infer A) => infer R ? (args: A) => R : T;")
    print(f"type {side}Members<T> = {{ [K in keyof T]: {side}Call<T[K]> }};")
declarations = "".join(file.read_text() for file in sorted(folder.glob("*.d.ts")))
for name in re.findall(r"^export type \{ (?:\w+ as )?(\w+) \}", declarations, re.M):
    print(f"type Has{name} = New.{name};")
index = (folder / "index.d.ts").read_text()
public = index + "".join((folder / f"{file}.d.ts").read_text() for file in re.findall(r'^export \* from "./(\w+)', index, re.M))
for kind, name, generic in re.findall(r"^export (?:declare )?(\w+) (\w+)(<\w+(?: extends \w+)?>)?", declarations, re.M):
    if not re.search(rf"\b{name}\b", public):
        continue
    # A generic type is compared for one argument: its constraint, if it has one.
    constraint = re.search(r"extends (\w+)", generic)
    argument = f"<Old.{constraint[1]}>" if constraint else "<{ sample: 1 }>" if generic else ""
    old, new = f"Old.{name}{argument}", f"New.{name}{argument}"
    if kind == "class":
        # Programs make no object of a class that is exported as a type, or has a private constructor.
        if not re.search(rf"^export type .*\b{name}\b|class {name} [^}}]*private constructor", declarations, re.M):
            print(f"type Made{name} = Fits<ConstructorParameters<typeof {new}>, ConstructorParameters<typeof {old}>>;")
        print(f"type Used{name} = Fits<OldMembers<{old}>, NewMembers<{new}>>;")
    elif kind == "interface":
        # Without this, an optional field could be renamed.
        print(f"type Keys{name} = Fits<keyof {new}, keyof {old}>;")
    elif kind == "type":
        print(f"type Has{name} = Fits<{new}, {old}>;")
    else:
        print(f"type Has{name} = Fits<OldCall<typeof {old}>, NewCall<typeof {new}>>;")
