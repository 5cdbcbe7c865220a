package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	writersPerClient = 8
	writeTimeout     = 30 * time.Second
	writeInterval    = 20 * time.Millisecond
)

// A putFunc returns the status of a put and, if that is OK, its revision.
type putFunc func(key, endpoint string) (codes.Code, int64)

// writeNewKeys prints "KEY CODE REVISION" for each put. Only the client libraries may resend one.
func writeNewKeys(certDir string, endpoints []string) {
	tls := must(transport.TLSInfo{
		TrustedCAFile: filepath.Join(certDir, "ca.crt"),
		CertFile:      filepath.Join(certDir, "operator.crt"),
		KeyFile:       filepath.Join(certDir, "operator.key"),
	}.ClientConfig())
	clients := map[string]putFunc{
		"go-grpc": putWithGRPC(must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: tls, Logger: zap.NewNop()}))),
		"go-json": putWithJSON(&http.Client{
			Timeout: writeTimeout, Transport: &http.Transport{TLSClientConfig: tls, MaxIdleConnsPerHost: writersPerClient},
		}),
	}
	var writers sync.WaitGroup
	var done atomic.Bool
	for name, put := range clients {
		for writer := range writersPerClient {
			writers.Go(func() {
				for i := 0; !done.Load(); i++ {
					key := fmt.Sprintf("%s/%d/%d", name, writer, i)
					code, revision := put(key, endpoints[i%len(endpoints)])
					fmt.Println(key, int(code), revision)
					time.Sleep(writeInterval)
				}
			})
		}
	}
	must(io.Copy(io.Discard, os.Stdin))
	done.Store(true)
	writers.Wait()
}

func putWithGRPC(client *clientv3.Client) putFunc {
	return func(key, _ string) (codes.Code, int64) {
		ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
		defer cancel()
		response, err := client.Put(ctx, key, "")
		if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
			return known.Code(), 0
		} else if err != nil {
			return status.Code(err), 0
		}
		return codes.OK, response.Header.Revision
	}
}

func putWithJSON(client *http.Client) putFunc {
	return func(key, endpoint string) (codes.Code, int64) {
		request := must(json.Marshal(map[string][]byte{"key": []byte(key)}))
		response, err := client.Post(endpoint+"/v3/kv/put", "application/json", bytes.NewReader(request))
		if err != nil {
			return codes.Unknown, 0
		}
		defer response.Body.Close()
		var body struct {
			Code   codes.Code
			Header struct {
				Revision int64 `json:",string"`
			}
		}
		if json.NewDecoder(response.Body).Decode(&body) != nil {
			return codes.Unknown, 0
		}
		return body.Code, body.Header.Revision
	}
}
