"""A synchronous runner for the learner's exchanges."""

from collections.abc import Callable

from paxos_twisted.replica.membership.peer_requests import Exchange, LogMessage, Request, RequestError


def run_exchange[Result](exchange: Exchange[Result], execute: Callable[[Request], object]) -> Result:
    """Answer each request with `execute`, and return the exchange's result."""
    response: object = None
    while True:
        try:
            output = exchange.throw(response) if isinstance(response, RequestError) else exchange.send(response)
        except StopIteration as stop:
            result: Result = stop.value
            return result
        response = None if isinstance(output, LogMessage) else execute(output)
