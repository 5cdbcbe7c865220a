package main

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

const (
	prefix   = "check/"
	keyCount = 4
	// markerKey is written by every deletion, so that each revision contains a unique value.
	markerKey = keyCount - 1
)

type kind int

const (
	readAll kind = iota
	put
	compareAndPut
	deleteAndMark
)

type entry struct {
	value       string
	modRevision int64
}

// store is the state of the model. It is not partitioned by key, because revisions order all writes.
type store struct {
	revision int64
	entries  [keyCount]entry
}

type input struct {
	kind             kind
	key              int
	value            string // Unique in the history.
	expectedRevision int64  // The operand of compareAndPut.
}

// output has the revision of the response, and the entries if the input is readAll.
type output struct {
	store
	wrote bool
}

// event is a change to a key. Its value is empty for a deletion.
type event struct {
	revision             int64
	key, value, previous string
}

func keyName(key int) string {
	return fmt.Sprint(prefix, key)
}

// apply executes a request, and returns the response and the events that etcd specifies.
func (s *store) apply(request input) (output, []event) {
	if request.kind == readAll {
		return output{store: *s}, nil
	}
	var events []event
	write := func(key int, next entry) {
		events = append(events, event{s.revision, keyName(key), next.value, s.entries[key].value})
		s.entries[key] = next
	}
	if key := request.key; request.kind != compareAndPut || s.entries[key].modRevision == request.expectedRevision {
		s.revision++
		if request.kind == deleteAndMark {
			if s.entries[key] != (entry{}) {
				write(key, entry{})
			}
			key = markerKey
		}
		write(key, entry{request.value, s.revision})
	}
	return output{store{revision: s.revision}, events != nil}, events
}

func makeModel(initial store) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return initial },
		Step: func(state, request, response any) (bool, any) {
			next := state.(store)
			expected, _ := next.apply(request.(input))
			return expected == response, next
		},
	}
}
