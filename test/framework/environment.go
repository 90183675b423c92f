package framework

import (
	"os"
	"strings"
)

// IgnoreUserCluster changes the environment of this process and its children, so that they find neither the user's kubeconfig nor
// the cluster of the pod that they run in. It also resets client-go's other settings, such as its feature gates. apiserver.Run
// calls it.
func IgnoreUserCluster() {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "KUBERNETES_") || strings.HasPrefix(name, "KUBE_") {
			os.Unsetenv(name)
		}
	}
	os.Setenv("KUBECONFIG", os.DevNull)
}
