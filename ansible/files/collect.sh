#!/bin/sh
# Usage: collect.sh SINCE ARCHIVE. collect.yml describes the host in environment variables.
# Collect this host's diagnostics into ARCHIVE. Never add key files or data directories.
set -fu
umask 077 # the archive contains journal entries that other local users cannot read
since=$1 archive=$2
d=$(mktemp -d)
for unit in $UNITS; do
  case $JOURNAL in
    *journalctl*) $JOURNAL --unit="$unit" --since="$since" --output=short-iso-precise ;;
    *) $JOURNAL --unit="$unit" --lines=10000 ;;
  esac
done >"$d/journal.txt" 2>&1
journalctl --priority=warning --since="$since" --output=short-iso-precise --no-pager >"$d/warnings.txt" 2>&1
[ -z "$UNITS" ] || $CONTROL show --property=Id,ActiveState,StatusText,MainPID,NRestarts,Result $UNITS >"$d/services.txt" 2>&1
set +f
cat "$UNIT_FILE" >"$d/unit.txt" 2>&1
{ date --iso-8601=ns; uptime; free -m; df -h; ip -brief address; nft list ruleset; ls -l "$INSTALL_DIR"; } >"$d/machine.txt" 2>&1
[ -f "$NODE_DIR/cluster.yml" ] && cp "$NODE_DIR/cluster.yml" "$d/node.cluster.yml"
ls -l "$DATA_DIR" >"$d/data.txt" 2>&1
if [ -f "$CLIENT_DIR/cluster.yml" ]; then
  cp "$CLIENT_DIR/cluster.yml" "$d/client.cluster.yml"
  cd /
  ctl="$INSTALL_DIR/current/bin/paxosctl --config $CLIENT_DIR/cluster.yml"
  $ctl --output json status >"$d/status.json" 2>"$d/status.err"
  for id in $(sed -n 's/^  - {id: \([0-9]*\),.*/\1/p' "$CLIENT_DIR/cluster.yml"); do
    $ctl metrics "$id" >"$d/metrics-node$id.txt" 2>&1
  done
fi
if [ -n "$PROMETHEUS_PORT" ]; then
  for page in targets rules alerts; do
    no_proxy='*' python3 - "http://127.0.0.1:$PROMETHEUS_PORT/api/v1/$page" >"$d/prometheus-$page.json" 2>&1 <<'PY'
import sys, urllib.request
print(urllib.request.urlopen(sys.argv[1], timeout=5).read().decode())
PY
  done
fi
# Other programs may log credentials. For example, sudo logs the environment and arguments of a rejected command.
LC_ALL=C sed --in-place --regexp-extended \
  -e "s/((token|password|secret)=)('[^']*'|\"[^\" ,}][^\"]*\"|[^ \"\\\\]+)/\1REDACTED/Ig" \
  -e "s/(Bearer )[^ '\"\\\\]+/\1REDACTED/Ig" \
  -e 's|(://[^/:@ "]+:)[^/@ "]+@|\1REDACTED@|g' "$d"/*
mkdir -p "$(dirname "$archive")"
tar --create --gzip --file="$archive" --directory="$d" .
rm -r "$d"
