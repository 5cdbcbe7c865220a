// Command robustness runs the traffic and the validator of etcd's robustness tests on an external cluster.
//
//	robustness record DIR etcd|kubernetes ENDPOINT...   record a new cluster's history in DIR until standard input closes
//	robustness validate DIR [ETCD_DATA_DIR...]          write the result of each check to DIR/results.json
//	robustness write CERT_DIR ENDPOINT...               put new keys over gRPC and JSON until standard input closes
//
// The validator takes the persisted requests from etcd's data directories or, without them, from DIR/requests.json.
package main

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

const (
	keyCount             = 10
	compactionPeriod     = time.Second
	linearizationTimeout = 3 * time.Minute
)

var (
	logger    = zap.NewExample(zap.IncreaseLevel(zap.WarnLevel))
	workloads = map[string]traffic.Traffic{"etcd": traffic.EtcdPutDeleteLease, "kubernetes": traffic.Kubernetes}
)

func main() {
	switch args := os.Args[1:]; {
	case len(args) > 3 && args[0] == "record" && workloads[args[2]] != nil:
		record(args[1], workloads[args[2]], args[3:])
	case len(args) > 1 && args[0] == "validate":
		validateHistory(args[1], args[2:])
	case len(args) > 2 && args[0] == "write":
		writeNewKeys(args[1], args[2:])
	default:
		log.Fatal("usage: robustness record DIR etcd|kubernetes ENDPOINT... | validate DIR [ETCD_DATA_DIR...] | write CERT_DIR ENDPOINT...")
	}
}

// record returns once a watcher on every endpoint has received the last write.
func record(directory string, workload traffic.Traffic, endpoints []string) {
	// With the default of 200 ms, a busy host leaves so many writes in doubt that the search may not finish.
	traffic.RequestTimeout = 2 * time.Second
	ctx, clients := context.Background(), client.NewSet(identity.NewIDProvider(), time.Now())
	check(traffic.CheckEmptyDatabaseAtStart(ctx, logger, endpoints, clients))

	var watchers sync.WaitGroup
	lastRevision := make(chan int64)
	watchers.Go(func() {
		check(client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: endpoints, MaxRevisionChan: lastRevision, ClientSet: clients,
		}))
	})
	sendTraffic(ctx, workload, endpoints, clients)
	lastRevision <- writeEndMarker(ctx, must(clients.NewClient(endpoints)))
	watchers.Wait()

	detail := report.TrafficDetail{ExpectUniqueRevision: workload.ExpectUniqueRevision()}
	history := must(report.NewTestReport(logger, directory, nil, &detail))
	history.SetClientReports(clients.Reports())
	check(history.SaveEtcdData())
}

// sendTraffic reads, writes, watches and compacts until standard input closes.
func sendTraffic(ctx context.Context, workload traffic.Traffic, endpoints []string, clients *client.ClientSet) {
	var loops sync.WaitGroup
	profile, finish := traffic.KeyValueMedium, make(chan struct{})
	// Only a client that knows all nodes can resend a request to another one. Upstream has just two of those.
	// The total stays at eight, because the search grows exponentially with it.
	profile.MemberClientCount, profile.ClusterClientCount = 3, 5
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.ClusterClientCount)
	keys, objects := traffic.NewKeyStore(keyCount, "key"), traffic.NewKubernetesStorage()
	check(traffic.SimulateKeyValueTraffic(ctx, &loops, &profile, endpoints, clients, workload, traffic.RunTrafficLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish,
		IDs: clients.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
		NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
	}))
	check(traffic.SimulateWatchTraffic(ctx, &loops, &traffic.WatchDefault, endpoints, clients, workload, traffic.RunWatchLoopParam{
		QPSLimiter: limiter, KeyStore: keys, Storage: objects, Finish: finish, Config: traffic.WatchDefault, Logger: logger,
	}))
	// The etcd workload's own compactor panics if the first node's revision decreases, as it may after a restart.
	compactor := must(clients.NewClient(endpoints))
	loops.Go(func() {
		traffic.Kubernetes.RunCompactLoop(ctx, compactor, traffic.RunCompactLoopParam{Period: compactionPeriod, Finish: finish})
	})
	must(io.Copy(io.Discard, os.Stdin))
	close(finish)
	loops.Wait()
}

// writeEndMarker returns the revision of a successful write, with which the validator expects a history to end.
func writeEndMarker(ctx context.Context, writer *client.RecordingClient) int64 {
	for attempt := 0; ; attempt++ {
		response, err := writer.Put(ctx, "end", strconv.Itoa(attempt))
		if err == nil || attempt == 30 {
			return must(response, err).Header.Revision
		}
		time.Sleep(time.Second)
	}
}

func validateHistory(directory string, dataDirs []string) {
	var persisted []model.EtcdRequest
	if len(dataDirs) > 0 {
		persisted = must(report.PersistedRequests(logger, dataDirs))
	} else {
		check(json.Unmarshal(must(os.ReadFile(filepath.Join(directory, "requests.json"))), &persisted))
	}
	config := validate.Config{ExpectRevisionUnique: must(report.LoadTrafficDetail(directory)).ExpectUniqueRevision}
	history := must(report.LoadClientReports(directory))
	persisted = resolveFailures(history, persisted)
	result := validate.ValidateAndReturnVisualize(logger, config, history, persisted, linearizationTimeout)
	results := map[string]validate.ResultStatus{ // A check that was skipped has an empty status.
		"assumptions":   result.Assumptions.Status,
		"linearization": result.Linearization.Status,
		"watch":         result.Watch.Status,
		"serializable":  result.Serializable.Status,
	}
	check(os.WriteFile(filepath.Join(directory, "results.json"), must(json.Marshal(results)), 0o644))
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
