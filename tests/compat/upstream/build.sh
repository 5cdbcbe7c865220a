#!/usr/bin/env bash
# Usage: build.sh /DIRECTORY/robustness or build.sh /DIRECTORY/kubernetes-storage
set -euo pipefail

output=$1
cd "$(dirname "$0")"
# Optimizing Kubernetes' generated code takes longer than running its tests.
flags=(-o "$output" '-gcflags=k8s.io/...=-N -l -dwarf=false' -ldflags=-w)

if [[ $output == */robustness ]]; then
  exec go build "${flags[@]}" ./robustness
fi

# Compile Kubernetes' tests with our testserver package. Go permits no overlay in its module cache, so this needs a
# temporary copy of the verified module. A fixed path lets Go reuse its build cache.
scratch=$output.build
rm -rf "$scratch"
mkdir -p "$scratch"
trap 'rm -rf "$scratch"' EXIT
go mod download k8s.io/apiserver
cp -R "$(go list -m -f '{{.Dir}}' k8s.io/apiserver)" "$scratch/apiserver"
chmod -R u+w "$scratch"
cp testserver/test_server.go "$scratch/apiserver/pkg/storage/etcd3/testserver/"
cp go.mod go.sum "$scratch"
cd "$scratch"

# Two helpers allow only 100 and 150 ms for an expected result, which suits an embedded etcd that never syncs.
# Allow 30 seconds, as the other helpers do. No assertion changes.
extend_deadline() {
  local file=apiserver/pkg/storage/$1
  sed -i.orig "/^func $2(/,/^}/ s/$3/& + $4/" "$file"
  if cmp -s "$file" "$file.orig"; then
    echo "Cannot find the deadline of $2 in $file; update $0." >&2
    exit 1
  fi
}
extend_deadline etcd3/compact_test.go waitForClockWaiters waitTimeout '30*time.Second'
extend_deadline testing/utils.go testCheckResultWithIgnoreFunc time.Millisecond \
  '30*time.Second*time.Duration(min(1, len(expectedEvents)-checkIndex))'

go mod edit -replace k8s.io/apiserver=./apiserver
go test -c -vet=off "${flags[@]}" k8s.io/apiserver/pkg/storage/etcd3
