"""The public interface for writing a replicated application. See `docs/new-application.md`."""

from msgspec import Meta

from paxos_twisted.common.names import is_valid_name
from paxos_twisted.statemachine.applications.application import (
    Application,
    Message,
    MetricsProvider,
    QuotaPolicy,
    Record,
    command,
    query,
    replace,
)
from paxos_twisted.statemachine.applications.context import Context
from paxos_twisted.statemachine.applications.methods import Declined, get_operation_type
from paxos_twisted.statemachine.failures import Rejected
from paxos_twisted.statemachine.state_machine import MetricSpec
from paxos_twisted.statemachine.tables.index import Index
from paxos_twisted.statemachine.tables.row_validation import InvalidRow, RowValidator, are_valid_counters
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.topics import Topic, Topics

__all__ = [
    "Application",
    "Context",
    "Declined",
    "Index",
    "InvalidRow",
    "Message",
    "Meta",
    "MetricSpec",
    "MetricsProvider",
    "QuotaPolicy",
    "Record",
    "Rejected",
    "RowValidator",
    "Table",
    "Topic",
    "Topics",
    "are_valid_counters",
    "command",
    "get_operation_type",
    "is_valid_name",
    "query",
    "replace",
]
