package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// resolveFailures gives each failed request the response that etcd's model derives from the log, or removes it from
// the history if it had no effect. It returns the persisted requests that had an effect.
//
// The validator resolves only unique writes. Every other failure, such as that of a lease revocation, can double its
// search, which then does not finish after several faults. Choosing one of the outcomes that it would try can only make
// it stricter. Responses that a client received are never changed.
func resolveFailures(history []report.ClientReport, persisted []model.EtcdRequest) (effective []model.EtcdRequest) {
	callsByRequest := map[string][]*porcupine.Operation{}
	for _, client := range history {
		for i, call := range client.KeyValue {
			key := describeWrite(call.Input.(model.EtcdRequest))
			callsByRequest[key] = append(callsByRequest[key], &client.KeyValue[i])
		}
	}
	state := must(model.NewReplay(persisted).StateForRevision(1))
	for _, request := range persisted {
		if next, response := state.Step(request); !next.Equal(state) {
			state, effective = next, append(effective, request)
			assignResponse(callsByRequest[describeWrite(request)], response)
		}
	}
	for i := range history {
		history[i].KeyValue = slices.DeleteFunc(history[i].KeyValue, hasFailed)
	}
	return effective
}

// assignResponse gives a response that none of the identical calls has received to the earliest one that failed.
func assignResponse(calls []*porcupine.Operation, response model.MaybeEtcdResponse) {
	var failed []*porcupine.Operation
	for _, call := range calls {
		if hasFailed(*call) {
			failed = append(failed, call)
		} else if model.Match(call.Output.(model.MaybeEtcdResponse), response) {
			return
		}
	}
	if len(failed) > 0 {
		earliest := slices.MinFunc(failed, func(a, b *porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
		earliest.Output, earliest.Return = response, math.MaxInt64
	}
}

func describeWrite(request model.EtcdRequest) string {
	return fmt.Sprint(request.Txn, request.LeaseGrant, request.LeaseRevoke, request.Compact)
}

func hasFailed(call porcupine.Operation) bool {
	return call.Output.(model.MaybeEtcdResponse).Error != ""
}
