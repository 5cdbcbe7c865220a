#!/bin/bash
# Run Alertmanager, whose command line is in the arguments, and remove the URLs of webhooks from its log. They may be secrets.
# Version 0.25 logs the URL of a request that fails, and every version logs the response, which often repeats the path.
#
# The filter ignores SIGTERM and ends with its input, because a broken pipe would kill Alertmanager before it has saved its silences.

redact() {
    trap '' TERM
    LC_ALL=C exec sed --unbuffered -E \
        -e 's#https?://[^ "\\]*#<URL>#gI' \
        -e ':path' -e 's#(status code [0-9]+:.*)/[^ "\\]*#\1<path>#' -e 't path' \
        -e 's#(<path>)+#<path>#g'
}

exec "$@" 2> >(redact >&2)
