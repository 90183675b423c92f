package app

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/kube"
)

const (
	// cliQPS exceeds the agents' limit because a user is waiting. The number of concurrent requests is small, and API
	// Priority and Fairness protects the server.
	cliQPS = 500
	// requestVerbosity is the level from which requests are logged, as in kubectl.
	requestVerbosity = 6
)

// globalOptions holds the flags of all commands. It uses clientcmd rather than k8s.io/cli-runtime, which would link
// every built-in API group and kustomize into an agent that runs on every node.
type globalOptions struct {
	build      BuildInfo
	kubeconfig string
	overrides  clientcmd.ConfigOverrides
	verbosity  int
	// connectionFlags holds the flags that select the cluster, the user and the namespace.
	connectionFlags *pflag.FlagSet
}

// addFlags adds kubectl's connection flags and -v to the root command, from which all subcommands inherit them.
func (o *globalOptions) addFlags(root *cobra.Command) {
	flagInfo := clientcmd.RecommendedConfigOverrideFlags("")
	flagInfo.ClusterOverrideFlags.APIServer.ShortName = "s"
	flagInfo.ContextOverrideFlags.Namespace.Description = "Limit the command to this namespace, and skip cluster-scoped resources"
	flagInfo.Timeout.Description = "Time limit for a single request, such as 30s. 0 means " + kube.RequestTimeout.String()

	o.connectionFlags = pflag.NewFlagSet("connection", pflag.ContinueOnError)
	o.connectionFlags.StringVar(&o.kubeconfig, clientcmd.RecommendedConfigPathFlag, "", "Path to the kubeconfig file")
	clientcmd.BindOverrideFlags(&o.overrides, o.connectionFlags, flagInfo)

	root.PersistentFlags().AddFlagSet(o.connectionFlags)
	root.PersistentFlags().IntVarP(&o.verbosity, "v", "v", 0, "Log level: 1 logs each removal, and 6 each request")
	registerCompletion(root, clientcmd.FlagContext, o.completeContexts)
	registerCompletion(root, clientcmd.FlagNamespace, o.completeNamespaces)
}

// clientConfig returns a loader that finds the kubeconfig as kubectl does, and applies the connection flags.
func (o *globalOptions) clientConfig() clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = o.kubeconfig
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &o.overrides)
}

// restConfig returns the client configuration from the kubeconfig, or from the service account in a pod, with the
// connection flags applied. With -v=6 or higher, each request is logged to errOut.
func (o *globalOptions) restConfig(errOut io.Writer) (*rest.Config, error) {
	cfg, err := o.clientConfig().ClientConfig()
	if clientcmd.IsEmptyConfig(err) {
		// Replace client-go's message, which suggests an obsolete environment variable.
		return nil, usageErrorf("no kubeconfig was found; set KUBECONFIG or pass --kubeconfig")
	}
	if err != nil {
		return nil, usageErrorf("load the kubeconfig: %w", err)
	}

	// Apply --as and --request-timeout here, because clientcmd ignores them when it uses a pod's service account.
	if user := o.overrides.AuthInfo; user.Impersonate != "" {
		cfg.Impersonate.UserName = user.Impersonate
		cfg.Impersonate.UID = user.ImpersonateUID
		cfg.Impersonate.Groups = user.ImpersonateGroups
	}
	cfg.Timeout, err = clientcmd.ParseTimeout(o.overrides.Timeout)
	if err != nil || cfg.Timeout < 0 {
		return nil, usageErrorf("invalid --request-timeout %q: must be a duration such as 30s", o.overrides.Timeout)
	}

	if o.verbosity >= requestVerbosity {
		cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return requestLogger{next: next, out: errOut} })
	}
	return cfg, nil
}

// newClient returns a client for the cluster that the flags select, limited to cliQPS. It sends no requests.
func (o *globalOptions) newClient(cmd *cobra.Command) (*kube.Client, error) {
	cfg, err := o.restConfig(cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	cfg.RateLimiter = flowcontrol.NewTokenBucketRateLimiter(cliQPS, cliQPS)
	client, err := kube.NewClient(cfg, o.userAgent())
	if err != nil {
		return nil, usageErrorf("%w", err)
	}
	return client, nil
}

func (o *globalOptions) userAgent() string {
	return fmt.Sprintf("unstale/%s (%s/%s)", o.build.Version, runtime.GOOS, runtime.GOARCH)
}

// contextName returns the kubeconfig context in use, or "" if there is none, as in a pod.
func (o *globalOptions) contextName() string {
	raw, _ := o.clientConfig().RawConfig() // restConfig reports the error
	return cmp.Or(o.overrides.CurrentContext, raw.CurrentContext)
}

// newHeader returns the header for a result of the given kind. The header identifies the cluster by its context name.
// It also shows the host if there is no context, or if --server or --cluster overrides the context's cluster.
func (o *globalOptions) newHeader(kind, host string) printer.Header {
	name := o.contextName()
	clusterOverridden := o.overrides.ClusterInfo.Server != "" || o.overrides.Context.Cluster != ""
	if name == "" || clusterOverridden {
		name = fmt.Sprintf("%s (%s)", cmp.Or(name, "none"), host)
	}
	return printer.Header{TypeMeta: printer.TypeOf(kind), Context: name}
}

// requestLogger logs requests. client-go's own wrapper uses the context's logger, which package kube discards.
type requestLogger struct {
	next http.RoundTripper
	out  io.Writer
}

// RoundTrip sends the request, and logs a line with its status or error and its latency.
func (l requestLogger) RoundTrip(req *http.Request) (*http.Response, error) {
	start := time.Now()
	resp, err := l.next.RoundTrip(req)
	latency := time.Since(start).Round(time.Millisecond)

	var outcome string
	if err != nil {
		outcome = err.Error()
	} else {
		outcome = resp.Status
	}
	fmt.Fprint(l.out, printer.Sprintf("%s %s %s in %s\n", req.Method, req.URL.Redacted(), outcome, latency))
	return resp, err
}
