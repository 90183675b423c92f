package sweep_test

import (
	"fmt"
	"testing"

	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// exampleTB lets examples, which have no testing.T, use the shared API server.
type exampleTB struct{ testing.TB }

func (exampleTB) Helper()                           {}
func (exampleTB) Fatal(args ...any)                 { panic(fmt.Sprint(args...)) }
func (exampleTB) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// clusterConfig returns the configuration of a cluster in which a Widget has keys for node-1 and node-2.
func clusterConfig() *rest.Config {
	var t exampleTB
	cluster := apiserver.Shared(t)
	cluster.Install(t, apiserver.CRD{Group: "example.com"}.YAML())
	cluster.Apply(t, "default", `
apiVersion: example.com/v1
kind: Widget
metadata: {name: shared}
status: {nodes: {node-1: Ready, node-2: Ready}}
`)
	return cluster.Config()
}
