// Command etcdload checks linearizability and watches through etcd's official client, and prints a JSON report.
//
//	etcdload -endpoints HOST:PORT,... [flags]
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

var (
	endpointList = flag.String("endpoints", "127.0.0.1:2379", "comma-separated endpoints")
	caFile       = flag.String("cacert", "", "CA certificate; enables TLS")
	certFile     = flag.String("cert", "", "client certificate")
	keyFile      = flag.String("key", "", "client key")
	callers      = flag.Int("callers", 8, "number of concurrent callers")
)

func main() {
	flag.Parse()
	report := check(strings.Split(*endpointList, ","))
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil {
		log.Fatal(err)
	}
}

func connect(endpoints ...string) *clientv3.Client {
	// With gRPC's default backoff, a restarted node would receive no requests for many seconds.
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second
	config := clientv3.Config{
		Endpoints:   endpoints,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)},
	}
	if *caFile != "" {
		files := transport.TLSInfo{TrustedCAFile: *caFile, CertFile: *certFile, KeyFile: *keyFile}
		config.TLS = must(files.ClientConfig())
	}
	return must(clientv3.New(config))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
