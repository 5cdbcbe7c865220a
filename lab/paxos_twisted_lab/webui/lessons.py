"""Loading of lessons, each of which is a YAML file."""

import os
import re
import unicodedata
from collections.abc import Collection, Iterable, Mapping
from itertools import chain, count
from pathlib import Path
from typing import Final

from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.text_input import FileError
from paxos_twisted.config.yaml_loader import read_yaml
from paxos_twisted_lab.webui.field_errors import FieldError, convert_document
from paxos_twisted_lab.webui.lesson_attempt import LessonAttempt
from paxos_twisted_lab.webui.lesson_schema import Lesson

LESSONS_DIR: Final = Path(__file__).with_name("lessons")

GAMES_DIR: Final = Path(__file__).with_name("games")
"""The directory of games: lessons whose goal is to violate an invariant, usually with one rule disabled."""

LESSON_BYTES_MAX: Final = 256 * 1024


def load_lessons(directories: Iterable[Path], taken_names: Collection[str] = ()) -> dict[str, Lesson]:
    """Load the lessons in `directories`, sorted within each directory, and check that each can be finished.

    A lesson is named after its file's stem. If that is the name of an earlier lesson or one of `taken_names`, a number
    is appended, as in "intro-2".

    Raises:
        FileError: A file is unreadable or invalid, a lesson cannot be finished, or a directory has no lesson.
    """
    lessons: dict[str, Lesson] = {}
    for directory in {directory.resolve(): directory for directory in directories}.values():
        # Editors and macOS leave hidden files, such as ._intro.yaml, next to the real ones.
        files = sorted(file for file in directory.glob("[!.]*") if file.suffix.lower() in (".yaml", ".yml"))
        if not files:
            raise FileError(directory, None, "the directory has no readable .yaml or .yml file")
        for file in files:
            lessons[_choose_name(file, {*taken_names, *lessons})] = _read_lesson(file)
    return lessons


def _choose_name(file: Path, taken_names: Collection[str]) -> str:
    # A name from an old ZIP archive may not be UTF-8, and could then not be sent to the browser.
    stem = unicodedata.normalize("NFC", os.fsencode(file.stem).decode(errors="replace"))
    names = chain([stem], (f"{stem}-{number}" for number in count(2)))
    return next(name for name in names if name not in taken_names)


def _read_lesson(file: Path) -> Lesson:
    document, lines = read_yaml(file, LESSON_BYTES_MAX)
    if document is None:
        raise FileError(file, None, "the file is empty")
    try:
        lesson = convert_document(document, Lesson)
        if file.parent not in (LESSONS_DIR, GAMES_DIR):  # The tests solve these, which would delay every start.
            _solve(lesson)
    except FieldError as error:
        match keys := error.keys:
            case ("tasks", int(index), *_):
                # Teachers count tasks from 1, so the path's own index would contradict this number.
                cause = f"task {index + 1}: {str(error).removeprefix(f'tasks[{index}]').lstrip('.: ')}"
            case _:
                cause = str(error)
        while keys not in lines:
            keys = keys[:-1]
        raise FileError(file, lines[keys], escape_control_chars(cause)) from error
    return lesson


def _solve(lesson: Lesson) -> None:
    """Press Show me for each task, and raise `FieldError` unless that finishes the lesson."""
    # Unusual settings or a disabled rule can make an engine fail with any exception.
    try:
        attempt = LessonAttempt(lesson)
    except Exception as error:
        raise FieldError(f"the cluster does not start: {_describe_error(error)}", "cluster") from error
    for index in range(len(lesson.tasks)):
        try:
            attempt.solve_task()
        except Exception as error:
            raise FieldError(f"cannot be finished: {_describe_error(error)}", "tasks", index) from error
        if attempt.completed == index:
            raise FieldError(f"cannot be finished: {attempt.describe_obstacle()}", "tasks", index)


def _describe_error(error: Exception) -> str:
    return str(error).partition("\n")[0] or type(error).__name__


def make_later_terms_pattern(lessons: Mapping[str, Lesson], name: str) -> str:
    """Return a regular expression for the terms that only the lessons after `name` introduce, or "" if there are none.

    The screens are the same for every lesson, and the simulated nodes describe what they do in the protocol's own
    words. The UI leaves out whatever matches this pattern, so that a student meets no term before its definition. The
    pattern is valid in both Python and JavaScript.
    """
    position = list(lessons).index(name) + 1
    terms = [{term.strip() for key in lesson.terms for term in key.split(",")} - {""} for lesson in lessons.values()]
    later_terms = set().union(*terms[position:]).difference(*terms[:position])
    # A capital makes a term a name: Learn is a message, but "learn" is an ordinary word.
    spellings = {spelling for term in later_terms for spelling in (term, term[0].upper() + term[1:])}
    alternatives = "|".join(re.sub(r"[^\w -]", ".", spelling) for spelling in sorted(spellings))
    return rf"\b(?:{alternatives})(?:s|es|d|ed|ing)?\b" if later_terms else ""
