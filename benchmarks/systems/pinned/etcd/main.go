// Command etcd wraps etcd's entry point, so that go.mod can pin the version to build.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() {
	etcdmain.Main(os.Args)
}
