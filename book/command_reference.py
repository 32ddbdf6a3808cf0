#!/usr/bin/env python3
"""Generates docs/reference/commands.md from the help of a `bellwether` binary."""

import argparse
import difflib
import re
import subprocess
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

PAGE = Path(__file__).resolve().parents[1] / "docs/reference/commands.md"
# The help must not depend on the caller's settings, and must not be wrapped.
ENVIRONMENT = {"COLUMNS": "100000", "NO_COLOR": "1"}
# A flag with the same help in this many commands is described once.
SHARED_BY_MIN = 20
# The column at which a long help describes a flag below its name.
DESCRIPTION_INDENT = 10
# What clap appends to a description, such as [default: 3].
NOTE = re.compile(r"\[(default|env|possible values|alias(?:es)?): (.*?)\](?= \[|$)")

INTRODUCTION = """\
# Commands

<!-- Generated from the binary's help by book/command_reference.py. Do not edit. -->

This page has the help of every `bellwether` command. [Command line](../operate/cli.md) explains how
to connect, and lists the exit codes. [Configuration](configuration.md) has all settings of `serve`.
"""
SHARED_FLAGS = "## Shared flags\n\nThe commands that connect to a cluster take these flags."
# A flag about ZooKeeper with the same help in this many commands is described once.
ZOOKEEPER_SHARED_BY_MIN = 5
ZOOKEEPER_FLAGS = """\
## ZooKeeper flags

Some commands can work on ZooKeeper directly, without a broker. They take these flags."""
ZOOKEEPER_LINK = "It also takes the [ZooKeeper flags](#zookeeper-flags)"


@dataclass(frozen=True)
class Entry:
    """A flag, an argument or a subcommand in a help text."""

    name: str
    description: str


@dataclass
class Command:
    words: list[str]
    usage: list[str] = field(default_factory=list)
    # The description and the notes, as Markdown.
    paragraphs: list[str] = field(default_factory=list)
    flags: list[Entry] = field(default_factory=list)
    examples: list[str] = field(default_factory=list)
    subcommands: list[Entry] = field(default_factory=list)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--check", action="store_true", help="fail if the page is outdated")
    arguments = parser.parse_args()
    page = render_page(arguments.binary.resolve())
    if not arguments.check:
        PAGE.write_text(page, encoding="utf-8")
        return
    written = PAGE.read_text(encoding="utf-8")
    if written != page:
        print(*difflib.unified_diff(written.splitlines(), page.splitlines(), lineterm=""), sep="\n")
        sys.exit(f"{PAGE.name} is outdated; run: book/command_reference.py {arguments.binary}")


def render_page(binary: Path) -> str:
    groups = {
        title: [command for entry in entries for command in walk(binary, [entry.name])]
        for title, entries in command_groups(read_help(binary, [])).items()
    }
    commands = [command for group in groups.values() for command in group]
    counts = Counter(flag for one in commands if not one.subcommands for flag in one.flags)
    shared = [flag for flag, count in counts.items() if count >= SHARED_BY_MIN]
    zookeeper = [
        flag
        for flag, count in counts.items()
        if "--zookeeper" in flag.name + flag.description and count >= ZOOKEEPER_SHARED_BY_MIN
    ]
    parts = [INTRODUCTION.rstrip(), overview(groups), SHARED_FLAGS, table(shared)]
    parts += [ZOOKEEPER_FLAGS, table(zookeeper)]
    for command in commands:
        parts += render_command(command, shared, zookeeper)
    return "\n\n".join(parts) + "\n"


def read_help(binary: Path, words: list[str]) -> str:
    # The long help of `serve` has every setting, and those have a page of their own.
    flag = "-h" if words == ["serve"] else "--help"
    # A terminal on any of the three streams would set the width in place of $COLUMNS.
    return subprocess.check_output(
        ["bellwether", *words, flag],
        executable=binary,
        env=ENVIRONMENT,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
    )


def command_groups(text: str) -> dict[str, list[Entry]]:
    """The top-level commands, under the headings that the help gives them."""
    other_titles = ("", "Usage", "Options", "Exit codes")
    return {title: entries(body) for title, body in sections(text) if title not in other_titles}


def walk(binary: Path, words: list[str]) -> Iterator[Command]:
    command = parse(words, read_help(binary, words))
    yield command
    for child in command.subcommands:
        yield from walk(binary, [*words, child.name])


def parse(words: list[str], text: str) -> Command:
    command = Command(words)
    for title, body in sections(text):
        lines = [line.strip() for line in body.splitlines() if line.strip()]
        if title == "":
            command.paragraphs.append(wrap(escape(sentences([" ".join(lines)]))))
        elif title == "Usage":
            command.usage = lines
        elif title == "Examples":
            command.examples = lines
        elif title == "Commands":
            command.subcommands = [one for one in entries(body) if one.name != "help"]
        elif lines[0].startswith(("-", "<", "[")):
            command.flags += [one for one in entries(body) if one.name != "-h, --help"]
        else:
            command.paragraphs += [escape(f"{title}:"), code_block("text", lines)]
    return command


def sections(text: str) -> Iterator[tuple[str, str]]:
    """Each heading with the indented lines below it. A paragraph has the heading ""."""
    for block in re.split(r"\n\n+(?=\S)", text.strip()):
        heading = re.match(r"(Usage): |([^\n]+):\n(?= )", block)
        if heading:
            yield heading[1] or heading[2], block[heading.end() :]
        else:
            yield "", block


def entries(body: str) -> list[Entry]:
    """Reads both of clap's layouts, with the description beside the name or below it."""
    found: list[list[str]] = []
    for line in filter(str.strip, body.splitlines()):
        if line.startswith(" " * DESCRIPTION_INDENT):
            found[-1].append(line.strip())
        else:
            found.append(re.split(r" {2,}", line.strip(), maxsplit=1))
    return [Entry(name, sentences(lines)) for name, *lines in found]


def sentences(lines: list[str]) -> str:
    """Joins the lines of a description, and turns clap's notes in brackets into sentences."""
    parts = [part for line in lines for part in NOTE.sub(note, line).split("\n")]
    parts = [" ".join(part.split()).removeprefix("- ") for part in parts if part.strip()]
    return " ".join(part if part.endswith((".", ":")) else f"{part}." for part in parts)


def note(match: re.Match[str]) -> str:
    label = {"env": "Variable", "possible values": "Values"}.get(match[1], match[1].capitalize())
    return f"\n{label}: {match[2]}\n"


def overview(groups: dict[str, list[Command]]) -> str:
    rows = ["| To | Use |", "|---|---|"]
    for title, commands in groups.items():
        names = [command.words[0] for command in commands if len(command.words) == 1]
        rows.append(f"| {title} | {', '.join(f'[`{name}`](#{name})' for name in names)} |")
    return "\n".join(rows)


def render_command(command: Command, shared: list[Entry], zookeeper: list[Entry]) -> list[str]:
    parts = [f"{'#' * (len(command.words) + 1)} {' '.join(command.words)}"]
    parts += command.paragraphs
    if command.subcommands:
        return parts
    parts.append(code_block("text", [f"Usage: {line}" for line in command.usage]))
    if own := [flag for flag in command.flags if flag not in shared + zookeeper]:
        parts.append(table(own))
    if taken := [flag for flag in zookeeper if flag in command.flags]:
        names = ", ".join(f"`{flag.name.split()[0]}`" for flag in taken)
        parts.append(wrap(f"{ZOOKEEPER_LINK}{'' if taken == zookeeper else f' {names}'}."))
    if command.examples:
        parts.append(code_block("sh", command.examples))
    return parts


def code_block(language: str, lines: list[str]) -> str:
    return "\n".join([f"```{language}", *lines, "```"])


def table(flags: list[Entry]) -> str:
    rows = [[f"`{flag.name}`", escape(flag.description)] for flag in flags]
    lines = [" | ".join(cell.replace("|", r"\|") for cell in row) for row in rows]
    return "\n".join(["| Flag or argument | Meaning |", "|---|---|", *(f"| {x} |" for x in lines)])


def escape(text: str) -> str:
    """Keeps Markdown from interpreting the text outside code spans."""
    return re.sub(r"(`[^`]*`)|([\\<*\[~])", lambda found: found[1] or f"\\{found[2]}", text)


def wrap(text: str) -> str:
    return textwrap.fill(text, 100, break_long_words=False, break_on_hyphens=False)


if __name__ == "__main__":
    main()
