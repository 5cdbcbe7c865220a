// Package upstream keeps the dependencies of Kubernetes' storage tests in go.mod and go.sum.
package upstream

import _ "k8s.io/apiserver/pkg/storage/etcd3"
