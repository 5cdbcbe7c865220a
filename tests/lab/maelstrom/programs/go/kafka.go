package main

import (
	"context"
	"slices"
	"strconv"

	maelstrom "github.com/jepsen-io/maelstrom/demo/go"
)

type kafkaRequest struct {
	Key     string
	Msg     int
	Keys    []string
	Offsets map[string]int
}

// serveKafka stores each log, and the list of its committed offsets, as a value in lin-kv.
//
// The wrong variants are:
//   - blind-write appends without compare-and-swap.
//   - repeat-last starts a poll one message early.
//   - skip-first mistakes offset 0 for a missing offset.
//   - string-offset replies to a send with the wrong type.
func serveKafka(node *maelstrom.Node, variant string) {
	store, ctx := maelstrom.NewLinKV(node), context.Background()

	read := func(key string) (values []int, err error) {
		if err = store.ReadInto(ctx, key, &values); maelstrom.ErrorCode(err) == maelstrom.KeyDoesNotExist {
			return []int{}, nil
		}
		return values, err
	}
	push := func(key string, value int) (int, error) {
		for {
			values, err := read(key)
			if err != nil {
				return 0, err
			}
			if variant == "blind-write" {
				return len(values), store.Write(ctx, key, append(values, value))
			}
			err = store.CompareAndSwap(ctx, key, values, append(values, value), true)
			if maelstrom.ErrorCode(err) != maelstrom.PreconditionFailed {
				return len(values), err
			}
		}
	}

	handle(node, "send", func(request kafkaRequest) (object, error) {
		offset, err := push("log/"+request.Key, request.Msg)
		if variant == "string-offset" {
			return object{"offset": strconv.Itoa(offset)}, err
		}
		return object{"offset": offset}, err
	})
	handle(node, "poll", func(request kafkaRequest) (object, error) {
		messages := object{}
		for key, start := range request.Offsets {
			values, err := read("log/" + key)
			if err != nil {
				return nil, err
			}
			switch variant {
			case "repeat-last":
				start = max(start-1, 0)
			case "skip-first":
				start = max(start, 1)
			}
			var pairs [][2]int // Encoded as null if it stays empty.
			for offset := start; offset < len(values); offset++ {
				pairs = append(pairs, [2]int{offset, values[offset]})
			}
			messages[key] = pairs
		}
		return object{"msgs": messages}, nil
	})
	handle(node, "commit_offsets", func(request kafkaRequest) (object, error) {
		for key, offset := range request.Offsets {
			if _, err := push("commits/"+key, offset); err != nil {
				return nil, err
			}
		}
		return object{}, nil
	})
	handle(node, "list_committed_offsets", func(request kafkaRequest) (object, error) {
		offsets := object{}
		for _, key := range request.Keys {
			commits, err := read("commits/" + key)
			if err != nil {
				return nil, err
			}
			if len(commits) > 0 {
				offsets[key] = slices.Max(commits)
			}
		}
		return object{"offsets": offsets}, nil
	})
}
