package controller_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/sweep"
)

// Remove the keys of deleted nodes from a shared status.
func Example() {
	ctx, stop := context.WithTimeout(context.Background(), 3*time.Minute)
	defer stop()

	target := status.Target{
		Resource:    schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"},
		Paths:       []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Mode:        status.Enforce,
		Trusted:     true, // every key is a node name
		GracePeriod: time.Second,
	}
	client := newClient() // see kube.NewClient
	c, err := controller.New(client, stopAfterRemoval(stop), target)
	if err != nil {
		log.Panic(err)
	}
	c.Run(ctx)
	// Output: removed 1
}

// stopAfterRemoval returns options that end the example after the first removal. A real program keeps running, and can
// pass controller.Options{}.
func stopAfterRemoval(stop context.CancelFunc) controller.Options {
	return controller.Options{
		OnResult: func(_ *status.Target, _, result *sweep.Result, _ time.Duration) {
			if removed := result.Report.Removed(); removed > 0 {
				fmt.Println("removed", removed)
				stop()
			}
		},
	}
}
