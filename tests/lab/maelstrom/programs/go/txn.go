package main

import (
	"context"
	"sync"
	"time"

	maelstrom "github.com/jepsen-io/maelstrom/demo/go"
)

// A commit is the write set of a transaction. All nodes order commits by Lamport time and origin.
type commit struct {
	Time   int
	Origin string
	Writes map[int]any
}

// serveTxn executes transactions locally and replicates them in the background, so it is totally available.
//
// The wrong variants are:
//   - first-write keeps a transaction's first write to a key instead of its last.
//   - no-rollback aborts some transactions, but keeps their writes.
func serveTxn(node *maelstrom.Node, variant string) {
	var mutex sync.Mutex
	clock, latest := 0, map[int]commit{}

	apply := func(next commit) {
		clock = max(clock, next.Time)
		for key := range next.Writes {
			if old := latest[key]; old.Time < next.Time || old.Time == next.Time && old.Origin < next.Origin {
				latest[key] = next
			}
		}
	}
	replicate := func(peer string, next commit) {
		for {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			_, err := node.SyncRPC(ctx, peer, object{"type": "replicate", "commit": next})
			cancel()
			if err == nil {
				return
			}
		}
	}

	handle(node, "replicate", func(request struct{ Commit commit }) (object, error) {
		mutex.Lock()
		defer mutex.Unlock()
		apply(request.Commit)
		return object{}, nil
	})
	handle(node, "txn", func(request struct{ Txn [][]any }) (object, error) {
		mutex.Lock()
		defer mutex.Unlock()
		next := commit{clock + 1, node.ID(), map[int]any{}}
		for _, operation := range request.Txn {
			key := int(operation[1].(float64))
			value, written := next.Writes[key]
			switch {
			case operation[0] == "r" && written:
				operation[2] = value
			case operation[0] == "r":
				operation[2] = latest[key].Writes[key]
			case !written || variant != "first-write":
				next.Writes[key] = operation[2]
			}
		}
		apply(next)
		for _, peer := range node.NodeIDs() {
			if peer != node.ID() && len(next.Writes) > 0 {
				go replicate(peer, next)
			}
		}
		if variant == "no-rollback" && next.Time%5 == 0 {
			return nil, maelstrom.NewRPCError(maelstrom.TxnConflict, "conflict")
		}
		return object{"txn": request.Txn}, nil
	})
}
