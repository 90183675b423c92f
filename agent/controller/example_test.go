package controller_test

import (
	"context"
	"log"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

var target = status.Target{
	Resource:  schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"},
	Namespace: "default", // if empty, all namespaces are listed, which a Role does not allow
	Paths:     []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
	Trusted:   true, // every entry is named after a node
	Mode:      status.Enforce,
}

// Remove the keys of deleted nodes from a shared status.
func Example() {
	ctx := context.Background()
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	client, err := kube.NewClient(config, "my-agent")
	if err != nil {
		log.Fatal(err)
	}

	c, err := controller.New(client, controller.Options{}, target)
	if err != nil {
		log.Fatal(err)
	}
	c.Run(ctx)
}
