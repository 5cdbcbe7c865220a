"""Kinds of panels. Each has a title, one sentence that says what it shows, a unit, and thresholds if any are known."""

from collections.abc import Sequence
from typing import Any, Final, Protocol, Self, TypeVar

from grafana.queries import NODES, Query
from grafana.sdk import (
    bargauge,
    build,
    build_common,
    common,
    heatmap,
    heatmap_model,
    model,
    prometheus,
    prometheus_model,
    stat,
    statetimeline,
    table,
    timeseries,
)
from prometheus.recording import DEGRADED, DOWN, HEALTHY

Panel = model.Panel
Steps = Sequence[tuple[float | None, str]]
"""Thresholds: from this value on (None: from the lowest) this colour."""
Names = dict[int, tuple[str, str]]
"""Text and colour of a value."""

DATA_SOURCE: Final = common.DataSourceRef(type_val="prometheus", uid="paxos-prometheus")
"""The uid is fixed for ever: every panel names it."""

GOOD, WARN, BAD, PLAIN = "#009e73", "#e69f00", "#d55e00", "transparent"
"""Okabe and Ito's, which people who see colours differently can tell apart."""

HEALTH_NAMES: Final[Names] = {DOWN: ("DOWN", BAD), DEGRADED: ("DEGRADED", WARN), HEALTHY: ("HEALTHY", GOOD)}
UP_NAMES: Final[Names] = {0: ("down", BAD), 1: ("up", GOOD)}
ROLE_NAMES: Final[Names] = {0: ("", PLAIN), 1: ("leads", "#0072b2")}
NODE_COLOURS: Final = (
    "#3b8fd4", "#cc79a7", "#d9c02b", "#7fc4ee", "#8f6fc2", "#9a8f5a", "#2f5f9e", "#8c4a6d", "#e3dc9a",
)  # fmt: skip
"""Of the nodes, on every page; none of them means good or bad. Larger ids are shown as numbers."""
LABEL_COLOURS: Final = {
    "node {{node}}": {f"node {node}\\b": colour for node, colour in enumerate(NODE_COLOURS, 1)},
    "{{outcome}}": {
        "ok$": GOOD,
        "(rejected|duplicate)$": "#8fb8a8",
        "redirected$": "#7fc4ee",
        "no_leader$": WARN,
        "(unknown|timeout|preempted)$": "#8c8c8c",
        "overloaded$": "#f0e442",
        "refused$": "#8f6fc2",
        "disk_full$": "#cc79a7",
        "error$": BAD,
    },
    "{{op}}": {
        "(balance|get|history|status)$": "#7fc4ee",
        "(deposit|put|post|bid)$": "#3b8fd4",
        "(withdraw|remove)$": "#8f6fc2",
        "(transfer|cas|start)$": "#d9c02b",
    },
    "{{engine}}": {"multipaxos": "#3b8fd4", "epaxos": WARN, "primary-backup": "#8f6fc2"},
}
"""Lines that mean the same have one colour everywhere: how a legend begins -> how its lines' names begin -> colour."""
LINE_COLOURS: Final = {
    "50 of 100": "#7fc4ee",
    "90 of 100": "#3b8fd4",
    "99 of 100": "#8f6fc2",
    "longest so far": "#7fc4ee",
    "waits now": "#3b8fd4",
}
"""The same for legends without a label. Other lines take a palette's colours."""
NODE_NAMES: Final[Names] = {
    -1: ("nobody", BAD),
    **{node: (f"node {node}", colour) for node, colour in enumerate(NODE_COLOURS, 1)},
}


class _Look(Protocol):
    """What the builders of all kinds of panels can do."""

    def title(self, title: str, /) -> Self: ...
    def description(self, description: str, /) -> Self: ...
    def datasource(self, datasource: common.DataSourceRef, /) -> Self: ...
    def unit(self, unit: str, /) -> Self: ...
    def thresholds(self, thresholds: Any, /) -> Self: ...
    def mappings(self, mappings: list[Any], /) -> Self: ...
    def with_target(self, target: Any, /) -> Self: ...
    def build(self) -> Panel: ...


L = TypeVar("L", bound=_Look)


def number(
    title: str,
    description: str,
    query: Query,
    *,
    unit: str = "none",
    steps: Steps = ((None, PLAIN),),
    names: Names | None = None,
    idle: str = "idle",
) -> Panel:
    """One value, large, on the colour that says how good it is. `idle`: what stands there without one, on no colour."""
    plain = len(steps) == 1 and not names
    look = _dress(stat.Panel(), title, description, (query,), unit, steps, names)
    look.color_mode(common.BigValueColorMode.NONE if plain else common.BigValueColorMode.BACKGROUND_SOLID)
    look.graph_mode(common.BigValueGraphMode.NONE).justify_mode(common.BigValueJustifyMode.CENTER)
    look.text_mode(common.BigValueTextMode.VALUE).orientation(common.VizOrientation.AUTO)
    look.text(build_common.VizTextDisplayOptions().value_size(30))  # else a short word fills the panel
    look.reduce_options(build_common.ReduceDataOptions().calcs(["lastNotNull"])).no_value(idle)
    nothing = model.DashboardSpecialValueMapOptions(
        match=model.SpecialValueMatch.NULL_AND_NAN, result=model.ValueMappingResult(text=idle, color=PLAIN)
    )
    look.mappings([*mapping(names or {}), model.SpecialValueMap(options=nothing)])
    return look.build()


def lines(
    title: str,
    description: str,
    *queries: Query,
    unit: str,
    steps: Steps = (),
    stacked: bool = False,
    bars: bool = False,
    steady: bool = False,
    wide: bool = False,
    idle: str = "",
) -> Panel:
    """Values over time. Thresholds are dashed lines; `bars` is for events, `steady` for what changes in steps, `wide`
    for what may be 1 or a million. `idle`: what stands there without lines."""
    look = _dress(timeseries.Panel(), title, description, queries, unit, steps or ((None, GOOD),), None)
    look.color_scheme(build.FieldColor().mode(model.FieldColorModeId.PALETTE_CLASSIC_BY_NAME))
    mode = common.GraphThresholdsStyleMode.DASHED if steps else common.GraphThresholdsStyleMode.OFF
    look.thresholds_style(build_common.GraphThresholdsStyleConfig().mode(mode))
    look.draw_style(common.GraphDrawStyle.BARS if bars else common.GraphDrawStyle.LINE)
    if idle:
        look.no_value(idle)
    if steady:
        look.line_interpolation(common.LineInterpolation.STEP_AFTER)
    look.line_width(1).fill_opacity(60 if bars else 25 if stacked else 0)
    look.show_points(common.VisibilityMode.NEVER).axis_soft_min(0)
    if unit == "short":
        look.axis_soft_max(4)  # else the axis jumps between 0 and 1 with each event
    if wide:
        scale = build_common.ScaleDistributionConfig().type(common.ScaleDistribution.SYMLOG).log(10)
        look.scale_distribution(scale.linear_threshold(1)).min(0)
    for name, colour in {name: colour for query in queries for name, colour in _colours(query.legend).items()}.items():
        fixed = {"mode": "fixed", "fixedColor": colour}
        look.override_by_regexp(f"/^{name}/", [model.DynamicConfigValue("color", fixed)])
    # A gap of a few scrapes is what a crash looks like: it is not bridged.
    look.span_nulls(False)
    if stacked or bars:
        look.stacking(build_common.StackingConfig().mode(common.StackingMode.NORMAL))
    legend = build_common.VizLegendOptions().show_legend(True).display_mode(common.LegendDisplayMode.LIST)
    look.legend(legend.placement(common.LegendPlacement.BOTTOM).calcs([]))
    look.tooltip(_tooltip())
    return look.build()


def lanes(title: str, description: str, *queries: Query, names: Names) -> Panel:
    """A lane for each series; its colour is the state."""
    look = _dress(statetimeline.Panel(), title, description, queries, "none", ((None, PLAIN),), names)
    look.color_scheme(build.FieldColor().mode(model.FieldColorModeId.THRESHOLDS))
    look.show_value(common.VisibilityMode.AUTO).merge_values(True).row_height(0.85).fill_opacity(80).line_width(0)
    look.legend(
        build_common.VizLegendOptions()
        .show_legend(False)
        .display_mode(common.LegendDisplayMode.LIST)
        .placement(common.LegendPlacement.BOTTOM)
        .calcs([])
    )
    look.tooltip(_tooltip())
    return look.build()


def parts(title: str, description: str, *queries: Query, unit: str, steps: Steps) -> Panel:
    """A few values of one whole next to each other, as bars."""
    look = _dress(bargauge.Panel(), title, description, queries, unit, steps, None)
    look.orientation(common.VizOrientation.HORIZONTAL).display_mode(common.BarGaugeDisplayMode.BASIC)
    look.show_unfilled(False).value_mode(common.BarGaugeValueMode.COLOR).min(0)
    look.reduce_options(build_common.ReduceDataOptions().calcs(["lastNotNull"])).no_value("not measured")
    return look.build()


def heat(title: str, description: str, query: Query, *, unit: str) -> Panel:
    """How often values fell into each bucket of a histogram, over time."""
    look = _dress(heatmap.Panel(), title, description, (query,), unit, ((None, GOOD),), None)
    look.calculate(False).cell_gap(1).show_legend()
    look.y_axis(heatmap.YAxisConfig().unit(unit))
    colours = heatmap.HeatmapColorOptions().mode(heatmap_model.HeatmapColorMode.SCHEME).scheme("Blues")
    look.color(colours.steps(8).exponent(0.4))
    return look.build()


def nodes(title: str, description: str) -> Panel:
    """A row for each node, a column for each of `queries.NODES`."""
    look = _dress(table.Panel(), title, description, [query for _, _, query in NODES], "none", ((None, PLAIN),), None)
    look.show_header(True).cell_height(common.TableCellHeight.SM).min_width(70)
    names = {f"Value #{chr(ord('A') + index)}": column for index, (column, _, _) in enumerate(NODES)}
    look.with_transformation(model.DataTransformerConfig(id_val="merge", options={}))
    look.with_transformation(
        model.DataTransformerConfig(
            id_val="organize",
            options={
                "excludeByName": {"Time": True, "cluster": True},
                "indexByName": {"node": 0, **{value: index for index, value in enumerate(names, 1)}},
                "renameByName": names,
            },
        )
    )
    for column, unit, _ in NODES:
        if unit == "bool":
            _colour_cells(look, column, UP_NAMES if column == "up" else ROLE_NAMES)
        else:
            width = 120 if unit == "dateTimeFromNow" else 90
            wanted = {"unit": unit, "custom.minWidth": width}
            look.override_by_name(column, [model.DynamicConfigValue(*pair) for pair in wanted.items()])
    return look.build()


def alerts(title: str, description: str, query: Query) -> Panel:
    """The alerts that fire, and since when."""
    look = _dress(table.Panel(), title, description, (query,), "none", ((None, PLAIN),), None)
    look.show_header(True).cell_height(common.TableCellHeight.SM).no_value("no alert fires")
    look.with_transformation(
        model.DataTransformerConfig(
            id_val="organize",
            options={
                "excludeByName": {"Time": True},
                "indexByName": {"severity": 0, "alertname": 1, "node": 2, "Value": 3},
                "renameByName": {"alertname": "alert", "Value": "since"},
            },
        )
    )
    look.override_by_name("node", [model.DynamicConfigValue("noValue", "–")])  # of alerts about the whole cluster
    look.override_by_name("since", [model.DynamicConfigValue("unit", "dateTimeFromNow")])
    for column, width in (("severity", 80), ("node", 55), ("since", 130)):  # the rest is for the name
        look.override_by_name(column, [model.DynamicConfigValue("custom.width", width)])
    colours = {"critical": BAD, "warning": WARN, "info": "blue"}
    values = {name: model.ValueMappingResult(color=colour, text=name) for name, colour in colours.items()}
    look.override_by_name(
        "severity",
        [
            model.DynamicConfigValue("mappings", [model.ValueMap(options=values)]),
            model.DynamicConfigValue("custom.cellOptions", {"type": "color-background", "mode": "basic"}),
        ],
    )
    return look.build()


def events(title: str, description: str, query: Query, sentences: dict[str, str]) -> Panel:
    """What happened last, newest first. `sentences`: what each phase means, said of a node."""
    look = _dress(table.Panel(), title, description, (query,), "none", ((None, PLAIN),), None)
    look.show_header(True).cell_height(common.TableCellHeight.SM).no_value("nothing yet")
    look.with_transformation(
        model.DataTransformerConfig(
            id_val="organize",
            options={
                "excludeByName": {"Time": True},
                "indexByName": {"Value": 0, "node": 1, "phase": 2},
                "renameByName": {"Value": "when", "phase": "what it did"},
            },
        )
    )
    newest = {"fields": {}, "sort": [{"field": "when", "desc": True}]}
    look.with_transformation(model.DataTransformerConfig(id_val="sortBy", options=newest))
    width = "custom.width"
    look.override_by_name(
        "when", [model.DynamicConfigValue("unit", "time:MMM D, HH:mm:ss.SSS"), model.DynamicConfigValue(width, 170)]
    )
    look.override_by_name("node", [model.DynamicConfigValue(width, 60)])
    values = {phase: model.ValueMappingResult(text=sentence) for phase, sentence in sentences.items()}
    look.override_by_name("what it did", [model.DynamicConfigValue("mappings", [model.ValueMap(options=values)])])
    return look.build()


def mapping(names: Names) -> list[Any]:
    """Values shown as words."""
    return [
        model.ValueMap(
            options={
                str(value): model.ValueMappingResult(text=word, color=colour, index=index)
                for index, (value, (word, colour)) in enumerate(names.items())
            }
        )
    ]


def _dress(
    look: L, title: str, description: str, queries: Sequence[Query], unit: str, steps: Steps, names: Names | None
) -> L:
    """What all kinds of panels have."""
    look.title(title).description(description).datasource(DATA_SOURCE).unit(unit)
    thresholds = [model.Threshold(value=value, color=colour) for value, colour in steps]
    look.thresholds(build.ThresholdsConfig().mode(model.ThresholdsMode.ABSOLUTE).steps(thresholds))
    if names is not None:
        look.mappings(mapping(names))
    for index, query in enumerate(queries):
        look.with_target(_target(query, chr(ord("A") + index), is_heat=isinstance(look, heatmap.Panel)))
    return look


def _target(query: Query, ref: str, *, is_heat: bool) -> prometheus.Dataquery:
    target = prometheus.Dataquery().expr(query.expr).legend_format(query.legend).ref_id(ref).datasource(DATA_SOURCE)
    target.editor_mode(prometheus_model.QueryEditorMode.CODE)
    kinds = prometheus_model.PromQueryFormat
    target.format(kinds.TABLE if query.rows else kinds.HEATMAP if is_heat else kinds.TIME_SERIES)
    return target.instant() if query.now else target.range()


def _colours(legend: str) -> dict[str, str]:
    """Of the lines that a query with this legend can have."""
    if legend in LINE_COLOURS:
        return {legend: LINE_COLOURS[legend]}
    return next((colours for start, colours in LABEL_COLOURS.items() if legend.startswith(start)), {})


def _colour_cells(look: table.Panel, column: str, names: Names) -> None:
    look.override_by_name(
        column,
        [
            model.DynamicConfigValue("mappings", mapping(names)),
            model.DynamicConfigValue("custom.cellOptions", {"type": "color-background", "mode": "basic"}),
        ],
    )


def _tooltip() -> build_common.VizTooltipOptions:
    tooltip = build_common.VizTooltipOptions().mode(common.TooltipDisplayMode.MULTI)
    return tooltip.sort(common.SortOrder.DESCENDING)
