"""Tests that reports show a user's text as it is."""

import html
import re
from urllib.parse import unquote

import click
import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted_lab.report.files import write_report
from paxos_twisted_lab.report.html_report import render_html
from paxos_twisted_lab.report.markdown import render_markdown
from paxos_twisted_lab.report.model import Annotation, ReplySample, Report, ScenarioResult
from paxos_twisted_lab.report.plots import plot_latency

PARSER = MarkdownIt("commonmark").enable(["table", "strikethrough"])
PIECES = [*"\\`*_[]()<>|~$#&!-+=.:;1aé ", "&lt;", "<b>", "```", "1. ", "http://a"]


def make_report(text):
    scenario = ScenarioResult(text, text)
    scenario.checks = [CheckResult(text, Verdict.VIOLATION, f"{text}\n{text}")]
    scenario.artifacts = {text: text}
    return Report("run", text, [scenario], {text: text}, text)


def split_tags(page):
    """Return the tags of an HTML page, and the text between them."""
    return re.findall(r"<(/?\w+)", page), html.unescape(re.sub("<[^>]*>", "", page))


@given(st.lists(st.sampled_from(PIECES)).map(lambda pieces: "".join(pieces).strip()).filter(bool))
@example("user:id:42")
@example("2001:db8:abcd:1234::1")
@example("[bold]x")
@example("a|b*c_")
@example("a\\|b")
@example("1")
def test_markdown_renders_any_text_like_a_plain_word(text):
    plain_tags, plain_text = split_tags(PARSER.render(render_markdown(make_report("WORD"))))
    assert split_tags(PARSER.render(render_markdown(make_report(text)))) == (
        plain_tags,
        plain_text.replace("WORD", text),
    )


def test_links_lead_to_files_with_any_name():
    report = make_report("run #2 (50%)?")
    for page in render_html(report), PARSER.render(render_markdown(report)):
        target = re.findall('href="([^"]*)"', page)[-1]
        assert not set(target) & set("#?")
        assert unquote(target) == "run #2 (50%)?"


def test_plot_label_is_not_a_formula():
    scenario = ScenarioResult("run", "A run")
    scenario.plot_data.replies = [ReplySample(0.0, 1.0, "1"), ReplySample(1.0, 2.0, "1")]
    scenario.plot_data.annotations = [Annotation(0.5, "pay $5 or $\\x <b>", False)]
    drawn = re.sub("<!--.*?-->", "", plot_latency(scenario))  # A comment repeats the source of a formula.
    assert "pay $5 or $\\x &lt;b&gt;" in drawn


def test_unwritable_directory_is_named(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(click.ClickException, match=r"cannot write the report to .*out: Not a directory"):
        write_report(make_report("run"), tmp_path / "file" / "out")
