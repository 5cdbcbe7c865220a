package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	duration     = flag.Duration("duration", 2*time.Second, "length of a benchmark")
	idleWatchers = flag.Int("idle-watchers", 0, "number of watchers on keys and prefixes that a benchmark never writes")
)

var payload = strings.Repeat("v", 100)

// A workload sends one request. ownKey is private to the caller, which has sent count requests so far.
type workload func(ctx context.Context, kv clientv3.KV, ownKey string, count int) error

var workloads = map[string]workload{
	"put": func(ctx context.Context, kv clientv3.KV, _ string, _ int) error {
		_, err := kv.Put(ctx, chooseKey(), payload)
		return err
	},
	"get": func(ctx context.Context, kv clientv3.KV, _ string, _ int) error {
		_, err := kv.Get(ctx, chooseKey())
		return err
	},
	"txn": func(ctx context.Context, kv clientv3.KV, ownKey string, count int) error {
		response, err := kv.Txn(ctx).If(clientv3.Compare(clientv3.Version(ownKey), "=", count)).
			Then(clientv3.OpPut(ownKey, payload)).Else(clientv3.OpGet(ownKey)).Commit()
		if err == nil && !response.Succeeded {
			return errors.New("an uncontended comparison failed")
		}
		return err
	},
}

func chooseKey() string {
	return fmt.Sprint("bench/", rand.IntN(1000))
}

type benchmarkReport struct {
	Requests int     `json:"requests"`
	Rate     float64 `json:"rate"`
	P50      float64 `json:"p50_ms"`
	P99      float64 `json:"p99_ms"`
}

// benchmark runs a closed loop per caller. Any failed request is fatal.
func benchmark(client *clientv3.Client, request workload) benchmarkReport {
	ctx, cancel := context.WithTimeout(context.Background(), *duration+time.Minute)
	defer cancel()
	must(client.Get(ctx, chooseKey())) // Connect before the measurement starts.
	for i := range *idleWatchers {
		options := []clientv3.OpOption{clientv3.WithCreatedNotify()}
		if i%2 == 0 {
			options = append(options, clientv3.WithPrefix())
		}
		if response := <-client.Watch(ctx, fmt.Sprint("idle/", i, "/"), options...); !response.Created || response.Canceled {
			log.Fatalf("cannot create watcher %d: %v", i, response.Err())
		}
	}

	latencies := make([][]float64, *callers)
	start := time.Now()
	var group sync.WaitGroup
	for caller := range latencies {
		group.Go(func() {
			ownKey := fmt.Sprint("bench/own/", rand.Int64())
			for count := 0; count == 0 || time.Since(start) < *duration; count++ {
				sentAt := time.Now()
				if err := request(ctx, client, ownKey, count); err != nil {
					log.Fatal(err)
				}
				latencies[caller] = append(latencies[caller], time.Since(sentAt).Seconds()*1000)
			}
		})
	}
	group.Wait()
	elapsed := time.Since(start)
	all := slices.Concat(latencies...)
	slices.Sort(all)
	return benchmarkReport{len(all), float64(len(all)) / elapsed.Seconds(), all[len(all)/2], all[len(all)*99/100]}
}
