package sweep_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

// A node agent clears its own key from a shared status when it shuts down.
func ExampleClearNodes() {
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	client, err := kube.NewClient(config, "my-agent")
	if err != nil {
		log.Fatal(err)
	}
	target := status.Target{
		Resource:  schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"},
		Namespace: "default",
		Paths:     []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Mode:      status.Enforce,
	}

	// After SIGTERM, stop writing the key first. Use a new context, because the agent's is already canceled.
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	report, err := sweep.ClearNodes(ctx, client, target, sweep.ClearOptions{}, "node-1")
	fmt.Println(report.Removed(), err)
}
