"""The public interface for writing a replicated application. See `docs/new-application.md`."""

from msgspec import Meta
from msgspec.structs import replace

from paxos_twisted.apps.cli import AppCli, BenchOption, CliArgument, CliCommand, InputError
from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.apps.model import CheckerModel
from paxos_twisted.apps.row_validation import InvalidRow, RowValidator
from paxos_twisted.statemachine.application import Application, Footprint, Message, MetricSpec, Record
from paxos_twisted.statemachine.table import Table

__all__ = [
    "AppCli",
    "Application",
    "BenchOption",
    "CheckerModel",
    "CliArgument",
    "CliCommand",
    "Footprint",
    "InputError",
    "InvalidRow",
    "Message",
    "Meta",
    "MetricSpec",
    "OpGenerator",
    "Record",
    "RowValidator",
    "Table",
    "WorkloadProfile",
    "replace",
]
