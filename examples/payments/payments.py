"""An HTTP service that applies each payment exactly once, however often and at whichever worker it is retried."""

import atexit
import os
from contextlib import ExitStack
from http import HTTPStatus
from typing import Annotated

import msgspec
from flask import Flask, request
from flask.typing import ResponseReturnValue

from paxos_twisted_client import IdempotencyKeyReusedError, InsufficientFundsError, PaxosError, RejectedError, connect

KEY_LENGTH_MAX = 255

Account = Annotated[int, msgspec.Meta(ge=0, lt=2**31)]


class Payment(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a payment request."""

    payer: Account
    payee: Account
    amount: Annotated[int, msgspec.Meta(gt=0, le=10**9)]


def create_app() -> Flask:
    """Create the service. Each worker process has one client, which its threads share."""
    app = Flask(__name__)
    app.config["MAX_CONTENT_LENGTH"] = 1024
    resources = ExitStack()
    atexit.register(resources.close)
    bank = resources.enter_context(
        connect(
            application="bank",
            endpoints=os.environ["PAXOS_ENDPOINTS"],
            cluster=os.environ.get("PAXOS_CLUSTER", "local"),
            identity=os.environ["PAXOS_IDENTITY"],
            forward=True,  # Stay behind the load balancer instead of following redirects to the leader.
        )
    )

    @app.post("/payments")
    def pay() -> ResponseReturnValue:
        # The caller must choose the key. One that was generated here would be lost if this worker crashed.
        key = request.headers.get("Idempotency-Key", "")
        if not 0 < len(key) <= KEY_LENGTH_MAX:
            return {"error": f"Idempotency-Key must have 1 to {KEY_LENGTH_MAX} characters"}, HTTPStatus.BAD_REQUEST
        try:
            payment = msgspec.json.decode(request.get_data(), type=Payment)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            return {"error": str(error)}, HTTPStatus.BAD_REQUEST
        balance = bank.transfer(payment.payer, payment.payee, payment.amount, idempotency_key=key)
        return {"balance": balance}, HTTPStatus.CREATED

    @app.errorhandler(PaxosError)
    def on_error(error: PaxosError) -> ResponseReturnValue:
        match error:
            case InsufficientFundsError() | RejectedError(reason="full"):
                return {"error": str(error)}, HTTPStatus.PAYMENT_REQUIRED
            case IdempotencyKeyReusedError():
                return {"error": str(error)}, HTTPStatus.UNPROCESSABLE_ENTITY
        # Even if this attempt had no effect, another one with the same key may have succeeded.
        app.logger.warning("payment not confirmed: %s", error)
        return {"error": "retry with the same Idempotency-Key"}, HTTPStatus.SERVICE_UNAVAILABLE, {"Retry-After": "1"}

    return app
