"""Jinja filters that check the URL of the alert webhook, and add it to Alertmanager's configuration."""

import re
from typing import Any
from urllib.parse import urlsplit

import yaml

RECEIVER = "paxos-webhook"
TEST_RECEIVER = "paxos-webhook-test"
"""The same webhook under another name, by which paxos_alertmanager.py finds the errors of its test in the log."""

URL_CHARACTERS = re.compile(r"[A-Za-z0-9._~:/?#\[\]@!$&'()*+,;=%-]+")


def webhook_problem(url: str) -> str:
    """Return why a webhook's URL is invalid, as a predicate, or "". It quotes nothing, because the URL is a secret."""
    if not url.lower().startswith(("http://", "https://")):
        return "must begin with http:// or https://"
    if not URL_CHARACTERS.fullmatch(url):
        return "has a character that a URL must percent-encode, such as a space, a quote or a brace"
    try:
        parts = urlsplit(url)
        is_valid = bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    return "" if is_valid else "has no valid host and port"


def alertmanager_problem(text: str) -> str:
    """Return why a syntactically valid configuration cannot be Alertmanager's, as a predicate, or ""."""
    config = yaml.compose(text, yaml.SafeLoader)
    if not _find(config, "route", "receiver") or not isinstance(_find(config, "receivers"), yaml.SequenceNode):
        return "needs a list of receivers, and a route with a receiver"
    return ""


def add_webhook(text: str, url: str) -> str:
    """Return an Alertmanager configuration that also sends warnings and critical alerts to `url`, unless it is "".

    This edits YAML nodes instead of values, because loading and dumping would turn a time such as 17:00 into 1020.
    """
    if not url:
        return text
    config: Any = yaml.compose(text, yaml.SafeLoader)
    test_route = {
        "receiver": TEST_RECEIVER,
        "matchers": ['alertname="PaxosTestAlert"'],
        "group_by": ["..."],
        "group_wait": "0s",
        "group_interval": "10s",  # Alertmanager also stops retrying after this time.
    }
    alert_route = {
        "receiver": RECEIVER,
        "matchers": ['severity=~"warning|critical"'],
        "group_by": ["cluster"],
        "group_wait": "5s",
        "group_interval": "30s",
        "repeat_interval": "4h",
        "continue": True,
    }
    # The original route becomes the last child, where it still matches every alert. If ours were its children instead,
    # its own receiver would no longer get the alerts that ours match.
    root = _to_node({"receiver": RECEIVER, "routes": [test_route, alert_route]})
    _find(root, "routes").value.append(_find(config, "route"))
    config.value = [(key, root if key.value == "route" else value) for key, value in config.value]

    # A receiver's HTTP settings replace the global ones, which may name a proxy or a CA. A redirect to a login page
    # would turn the notification into a GET request, whose success would count as a delivery.
    http_config = _to_node({"follow_redirects": False})
    if isinstance(inherited := _find(config, "global", "http_config"), yaml.MappingNode):
        http_config.value += [(key, value) for key, value in inherited.value if key.value != "follow_redirects"]
    for name in RECEIVER, TEST_RECEIVER:
        receiver = _to_node({"name": name, "webhook_configs": [{"url": "placeholder"}]})
        (webhook,) = _find(receiver, "webhook_configs").value
        _find(webhook, "url").value = url  # safe_dump refuses Ansible's subclass of str.
        webhook.value.append((_to_node("http_config"), http_config))
        _find(config, "receivers").value.append(receiver)
    config.flow_style = _find(config, "receivers").flow_style = False  # paxos_alertmanager.py reads the URL's line.
    return str(yaml.serialize(config, allow_unicode=True))


def _to_node(value: object) -> Any:
    return yaml.compose(yaml.safe_dump(value, sort_keys=False), yaml.SafeLoader)


def _find(node: Any, *keys: str) -> Any:
    """Return the node at a path of keys, or None."""
    for wanted in keys:
        pairs = node.value if isinstance(node, yaml.MappingNode) else []
        node = next((value for key, value in pairs if key.value == wanted), None)
    return node


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {function.__name__: function for function in (webhook_problem, alertmanager_problem, add_webhook)}
