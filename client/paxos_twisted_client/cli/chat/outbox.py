"""The queue that posts one user's chat messages in the order in which they were written.

The cluster orders requests as they arrive. If two messages were in flight and the first were lost, the second would
overtake it. The same holds after a timeout, because the first message may still be decided later. A message is
therefore sent only when the outcome of the previous one is known.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from twisted.internet.defer import Deferred, succeed

from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted_client.cli.outcomes import EXIT_UNKNOWN, get_exit_code
from paxos_twisted_client.cli.reactor import execute
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.session import Request

RETRY_DELAY_S: Final = 0.5


class Outbox:
    """Messages that wait for their turn.

    Args:
        app_cli: Classifies the outcomes.
        executor: Sends the messages.
        on_done: Receives the last request of each message.
        on_delayed: Receives a request that had no definite outcome, before its message is sent again.
    """

    def __init__(
        self,
        app_cli: ChatCli,
        executor: RequestExecutor,
        on_done: Callable[[Request], None],
        on_delayed: Callable[[Request], None],
    ) -> None:
        self.posts: deque[Post] = deque()
        """The messages that have not been passed to `on_done`, oldest first."""
        self.has_given_up = False
        """Whether a message has ended without a definite outcome, so that the later ones are never sent."""
        self._app_cli = app_cli
        self._executor = executor
        self._on_done = on_done
        self._on_delayed = on_delayed
        self._may_retry = True
        self._is_sending = False
        self._sender: Deferred[None] = succeed(None)

    def add(self, post: Post) -> None:
        """Send a message after all earlier ones."""
        self.posts.append(post)
        if not self._is_sending and not self.has_given_up:
            self._is_sending = True
            self._sender = Deferred.fromCoroutine(self._send_all())

    def stop_retrying(self) -> None:
        """Give up at the next timeout."""
        self._may_retry = False

    async def wait_until_idle(self) -> None:
        """Wait until all messages are done or the outbox has given up, and raise what a callback has raised."""
        await self._sender

    async def _send_all(self) -> None:
        while self.posts and not self.has_given_up:
            request = await execute(self._executor, self.posts[0])
            is_definite = get_exit_code(self._app_cli, request) != EXIT_UNKNOWN
            if not is_definite and self._may_retry:
                # The chat recognizes a message by its ID, so it posts it once even if an earlier request took effect.
                self._on_delayed(request)
                await self._sleep(RETRY_DELAY_S)
                continue
            self.has_given_up = not is_definite
            self.posts.popleft()
            self._on_done(request)
        self._is_sending = False

    def _sleep(self, delay_s: float) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        self._executor.pool.call_later(delay_s, done.callback, None)
        return done
