// Package testserver replaces the package from which Kubernetes' storage tests get an embedded etcd. See build.sh.
package testserver

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// RunEtcd connects to the cluster at $STORAGE_TEST_ENDPOINTS and deletes all of its keys.
// It ignores changes to the configuration. The tests set only the interval of progress notifications.
func RunEtcd(t testing.TB, _ ...func(*embed.Config)) *kubernetes.Client {
	endpoints := strings.Split(os.Getenv("STORAGE_TEST_ENDPOINTS"), ",")
	client, err := kubernetes.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	_, err = client.Delete(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)

	// The tests count their requests with these recorders.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = lists, storagetesting.NewKVRecorder(client.KV, lists)
	return client
}
