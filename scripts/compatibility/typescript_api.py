"""Prints one line for each name in old declarations that today's TypeScript client cannot stand in for.

    typescript_api.py OLD NEW TSC...

OLD and NEW are directories of declarations. It edits OLD, and runs the command TSC on a module with one check a line.
"""
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

BODY = re.compile(r"^((?:export )?(?:declare )?(?:class|interface) (\w+).*\{\n)((?: .*\n)*)", re.M)
MEMBER = re.compile(r"^    (static )?(?:readonly |get )?(?!constructor)(\w+)[?:(<].*\n(?:     .*\n|    [}\])].*\n)*", re.M)
# Errors of tsc for a name that does not exist.
GONE = ("TS2339", "TS2551", "TS2694", "TS2724")

Members = dict[str, dict[str, bool]]


def declarations(folder: Path) -> str:
    return "".join(file.read_text() for file in sorted(folder.glob("*.d.ts")))


def members(text: str) -> Members:
    """Returns the members of each class and interface, and whether they are static."""
    found: Members = {}
    for _, owner, body in BODY.findall(text):
        found.setdefault(owner, {}).update({name: bool(static) for static, name in MEMBER.findall(body)})
    return found


def drop_removed(folder: Path, kept: Members) -> None:
    """Drops the members that are gone. Each would otherwise also break every function that returns its owner."""
    def pruned(body: re.Match[str]) -> str:
        return body[1] + MEMBER.sub(lambda member: member[0] if member[2] in kept.get(body[2], {}) else "", body[3])

    for file in folder.glob("*.d.ts"):
        file.write_text(BODY.sub(pruned, file.read_text()))


def checks(folder: Path, kept: Members) -> Iterator[tuple[str, str]]:
    """Yields names, each with a type that compiles only if the name is not broken."""
    text = declarations(folder)
    owners = members(text)
    for name in re.findall(r"^export type \{ (?:\w+ as )?(\w+) \}", text, re.M):
        yield name, f"New.{name}"
    index = (folder / "index.d.ts").read_text()
    public = index + "".join((folder / f"{file}.d.ts").read_text() for file in re.findall(r'^export \* from "./(\w+)', index, re.M))
    for kind, name, generic in re.findall(r"^export (?:declare )?(\w+) (\w+)(<\w+(?: extends \w+)?>)?", text, re.M):
        if not re.search(rf"\b{name}\b", public):
            continue
        # A generic type is compared for one argument: its constraint, if it has one.
        constraint = re.search(r"extends (\w+)", generic)
        argument = f"<Old.{constraint[1]}>" if constraint else "<{ sample: 1 }>" if generic else ""
        old, new = f"Old.{name}{argument}", f"New.{name}{argument}"
        if kind == "type":
            yield name, f"Fits<{new}, {old}>"
            continue
        if kind not in ("class", "interface"):
            yield name, f"Fits<OldCall<typeof {old}>, NewCall<typeof {new}>>"
            continue
        yield name, new
        if name not in kept:
            continue
        yield f"inherited members of {name}", f"Fits<keyof {new}, keyof {old}>"
        # Programs make no object of a class that is exported as a type, or has a private constructor.
        is_made = not re.search(rf"^export type .*\b{name}\b|class {name}\b.*\n( .*\n)* +private constructor", text, re.M)
        if kind == "class" and is_made:
            yield name, f"Fits<ConstructorParameters<typeof {new}>, ConstructorParameters<typeof {old}>>"
        for member, is_static in owners[name].items():
            holders = (f"(typeof Old.{name})", f"(typeof New.{name})") if is_static else (old, new)
            was, now = (f'{holder}["{member}"]' for holder in holders)
            # The fields of an interface get their types checked by the functions that take or return it.
            is_compared = kind == "class" and member in kept[name]
            yield f"{name}.{member}", f"Fits<OldCall<{was}>, NewCall<{now}>>" if is_compared else now


def main(old: Path, new: Path, tsc: list[str]) -> None:
    kept = members(declarations(new))
    names, types = zip(*checks(old, kept), strict=True)
    drop_removed(old, kept)
    lines = [f"type Check{nth} = {each};" for nth, each in enumerate(types)]
    lines += [f'import type * as Old from "./{old}/index.js";', 'import type * as New from "anabranch";']
    lines.append("type Fits<Wanted, Given extends Wanted> = Given;")
    # tsc lets a method narrow its parameters, and any function drop some. As tuples, they are compared strictly.
    # Each side has an alias of its own, or tsc would compare only their arguments.
    lines += [f"type {side}Call<T> = T extends (...args: infer A) => infer R ? (args: A) => R : T;" for side in ("Old", "New")]
    Path("api.mts").write_text("\n".join(lines))
    done = subprocess.run([*tsc, "api.mts"], stdout=subprocess.PIPE, text=True)
    errors = re.findall(r"^\S.*", done.stdout, re.M)
    if done.returncode and not errors:
        sys.exit("tsc failed without an error")
    for error in errors:
        found = re.match(r"api\.mts\((\d+),\d+\): error (TS\d+)", error)
        if found and int(found[1]) <= len(names):
            print(f"TypeScript: {names[int(found[1]) - 1]}: {'is gone' if found[2] in GONE else 'has changed'}")
        else:
            print(f"TypeScript: {error}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:])
