// Correct and subtly wrong nodes, built on Maelstrom's Go library.
//
// Usage: node kafka|txn-rw-register VARIANT
package main

import (
	"encoding/json"
	"log"
	"os"

	maelstrom "github.com/jepsen-io/maelstrom/demo/go"
)

type object = map[string]any

// handle registers a handler that takes a decoded request and returns the fields of the reply.
func handle[Request any](node *maelstrom.Node, kind string, handler func(Request) (object, error)) {
	node.Handle(kind, func(message maelstrom.Message) error {
		var request Request
		if err := json.Unmarshal(message.Body, &request); err != nil {
			return err
		}
		reply, err := handler(request)
		if err != nil {
			return err
		}
		reply["type"] = kind + "_ok"
		return node.Reply(message, reply)
	})
}

func main() {
	workloads := map[string]func(*maelstrom.Node, string){"kafka": serveKafka, "txn-rw-register": serveTxn}
	if len(os.Args) != 3 || workloads[os.Args[1]] == nil {
		log.Fatal("usage: node kafka|txn-rw-register VARIANT")
	}
	node := maelstrom.NewNode()
	workloads[os.Args[1]](node, os.Args[2])
	if err := node.Run(); err != nil {
		log.Fatal(err)
	}
}
