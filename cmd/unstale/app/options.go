package app

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"runtime"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	_ "k8s.io/client-go/plugin/pkg/client/auth" // the auth providers of kubectl, such as oidc
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// cliQPS exceeds the agents' limit because a user is waiting. It lets a sweep confirm the largest batch within a second. Each command
// also limits its concurrent requests.
const cliQPS = liveness.MaxConfirmNames

// globalOptions holds the flags of all commands. It uses clientcmd rather than k8s.io/cli-runtime, which would link
// every built-in API group and kustomize into an agent that runs on every node.
type globalOptions struct {
	build      BuildInfo
	kubeconfig string
	overrides  clientcmd.ConfigOverrides
	verbosity  int
	// connectionFlags holds the flags that select the cluster, the user and the namespace.
	connectionFlags *pflag.FlagSet
	client          *kube.Client // set by the first call of apiClient
}

func (o *globalOptions) addFlags(root *cobra.Command) {
	flagInfo := clientcmd.RecommendedConfigOverrideFlags("")
	flagInfo.ClusterOverrideFlags.APIServer.ShortName = "s"
	flagInfo.CurrentContext.Description = "The kubeconfig context to use"
	flagInfo.ContextOverrideFlags.Namespace.Description = "Limit the command to this namespace, and skip cluster-scoped resources"
	flagInfo.Timeout.Description = "Time limit for a single request, such as 30s. 0 means " + kube.RequestTimeout.String()

	o.connectionFlags = pflag.NewFlagSet("connection", pflag.ContinueOnError)
	o.connectionFlags.StringVar(&o.kubeconfig, clientcmd.RecommendedConfigPathFlag, "", "Path to the kubeconfig file")
	clientcmd.BindOverrideFlags(&o.overrides, o.connectionFlags, flagInfo)

	root.PersistentFlags().AddFlagSet(o.connectionFlags)
	root.PersistentFlags().IntVarP(&o.verbosity, "v", "v", 0, "Log level: 1 logs each removal, and 6 each request")
	registerCompletion(root, clientcmd.FlagContext, o.completeContexts)
	registerCompletion(root, clientcmd.FlagNamespace, completeNames(o.namesOf(kube.Namespaces)))
}

func (o *globalOptions) clientConfig() clientcmd.ClientConfig {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = o.kubeconfig
	return clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, &o.overrides)
}

// restConfig uses the kubeconfig, or the service account in a pod. Requests may be logged to errOut.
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

	if o.verbosity >= 6 { // as in kubectl
		cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return requestLogger{next: next, out: errOut} })
	}
	return cfg, nil
}

// apiClient returns the client that all parts of a command share, and logs in on the first call.
func (o *globalOptions) apiClient(cmd *cobra.Command) (*kube.Client, error) {
	if o.client != nil {
		return o.client, nil
	}
	cfg, err := o.restConfig(cmd.ErrOrStderr())
	if err != nil {
		return nil, err
	}
	if err := logIn(cmd.Context(), cfg); err != nil {
		return nil, fmt.Errorf("log in: %w", err)
	}
	cfg.RateLimiter = flowcontrol.NewTokenBucketRateLimiter(cliQPS, cliQPS)
	if o.client, err = kube.NewClient(cfg, o.userAgent()); err != nil {
		return nil, usageErrorf("%w", err)
	}
	return o.client, nil
}

// logIn runs the kubeconfig's credential plugin, which may wait for a person, before any request starts its timeout.
// client-go caches the credentials for all clients. No request is sent.
func logIn(ctx context.Context, cfg *rest.Config) error {
	if cfg.ExecProvider == nil {
		return nil
	}
	cfg = rest.CopyConfig(cfg)
	cfg.WrapTransport = nil // the request log
	transport, err := rest.HTTPWrappersForConfig(cfg, noTransport{})
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { // the plugin cannot be canceled
		resp, err := transport.RoundTrip(&http.Request{URL: &url.URL{}, Header: http.Header{}})
		if err == nil {
			err = resp.Body.Close()
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

type noTransport struct{}

func (noTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

func (o *globalOptions) userAgent() string {
	return fmt.Sprintf("unstale/%s (%s/%s)", o.build.Version, runtime.GOOS, runtime.GOARCH)
}

// contextName returns the kubeconfig context in use, or "" if there is none, as in a pod.
func (o *globalOptions) contextName() string {
	raw, _ := o.clientConfig().RawConfig() // restConfig reports the error
	return cmp.Or(o.overrides.CurrentContext, raw.CurrentContext)
}

// newHeader identifies the cluster by its context, and also by its host if the context is missing or overridden.
func (o *globalOptions) newHeader(kind, host string) printer.Header {
	name := o.contextName()
	clusterOverridden := o.overrides.ClusterInfo.Server != "" || o.overrides.Context.Cluster != ""
	if clusterOverridden {
		name = fmt.Sprintf("%s (%s)", cmp.Or(name, "none"), host)
	} else if name == "" { // a pod's service account
		name = fmt.Sprintf("in-cluster (%s)", host)
	}
	return printer.Header{TypeMeta: printer.TypeOf(kind), Context: name}
}

// requestLogger logs requests. client-go's own wrapper uses the context's logger, which package kube discards.
type requestLogger struct {
	next http.RoundTripper
	out  io.Writer
}

func (l requestLogger) RoundTrip(req *http.Request) (*http.Response, error) {
	start := time.Now()
	resp, err := l.next.RoundTrip(req)
	latency := time.Since(start).Round(time.Millisecond)

	outcome := fmt.Sprint(err)
	if err == nil {
		outcome = resp.Status
	}
	fmt.Fprint(l.out, printer.Sprintf("%s %s %s in %s\n", req.Method, req.URL.Redacted(), outcome, latency))
	return resp, err
}
