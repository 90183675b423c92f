package app

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	defaultAgentAddress = "127.0.0.1:9810"
	agentTimeout        = 30 * time.Second
	// maxAgentResponse limits a response of the debug endpoint, in bytes.
	maxAgentResponse = 64 << 20
)

type statusOptions struct {
	*globalOptions
	output   printer.Format
	exitCode bool

	address, key, tokenFile, caFile string
}

func newStatusCommand(global *globalOptions) *cobra.Command {
	o := &statusOptions{globalOptions: global}
	cmd := &cobra.Command{
		Use:   "status [NAME]",
		Short: "Show the health of the agents and their targets",
		Long: `Summarize the SweepReport that the agents maintain. NAME is required only if the cluster has more than one.

The health is Healthy, Pending, Degraded, NoAgents, Stale (no heartbeat for 3 minutes) or NoData.

With --addr or --key, query the debug endpoint of one agent instead. Unless it listens on a loopback address, that
requires an https:// address, --token-file, and --ca-file or --insecure-skip-tls-verify.`,
		Example: `  unstale status --exit-code
  unstale status --addr 127.0.0.1:9810 --key worker-7`,
		Args: cobra.MaximumNArgs(1),
		RunE: o.run,
	}
	addOutputFlag(cmd, &o.output)
	flags := cmd.Flags()
	flags.BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 unless the report is Healthy, or the queried agent is ready")
	flags.StringVar(&o.address, "addr", "", "Query the agent at this `address`, such as "+defaultAgentAddress)
	flags.StringVar(&o.key, "key", "", "Query an agent about one node name or pod IP")
	flags.StringVar(&o.tokenFile, "token-file", "", "Path to a `file` with a bearer token for the agent")
	flags.StringVar(&o.caFile, "ca-file", "", "Path to a `file` with the CA certificates of the agent")
	return cmd
}

func (o *statusOptions) run(cmd *cobra.Command, args []string) error {
	var result printer.TextWriter
	var healthy bool
	if o.address != "" || o.key != "" || o.tokenFile != "" {
		agent, err := o.queryAgent(cmd.Context())
		if err != nil {
			return err
		}
		result, healthy = agent, agent.Status.Ready
	} else {
		report, err := o.readReport(cmd, cmp.Or(args...))
		if err != nil {
			return err
		}
		result, healthy = report, report.Health == printer.Healthy
	}
	if err := printer.Print(cmd.OutOrStdout(), o.output, result); err != nil || healthy || !o.exitCode {
		return err
	}
	return &exitError{code: exitAttention}
}

func (o *statusOptions) readReport(cmd *cobra.Command, name string) (*printer.Status, error) {
	client, err := o.newClient(cmd)
	if err != nil {
		return nil, err
	}
	header := o.newHeader("Status", client.Config().Host)
	reports, err := client.FindReports(cmd.Context(), name)
	switch {
	case err != nil:
		return nil, err
	case len(reports) == 0:
		return nil, fmt.Errorf("context %s has no %s; check that the agents are installed", header.Context, strings.TrimSpace("SweepReport "+name))
	case len(reports) > 1:
		var names []string
		for _, report := range reports {
			names = append(names, report.Name)
		}
		return nil, usageErrorf("context %s has several SweepReports; specify one of: %s", header.Context, strings.Join(names, ", "))
	}
	result := printer.NewStatus(header, reports[0], time.Now())
	if slices.ContainsFunc(result.Report.Targets, func(t v1alpha1.TargetStatus) bool { return t.State == status.TooManyStale }) {
		result.Hints = []printer.Hint{{Description: "To review and remove the held entries of presets", Command: o.suggest(cmd, "sweep")}}
	}
	return result, nil
}

// queryAgent reads the debug endpoint of one agent.
func (o *statusOptions) queryAgent(ctx context.Context) (*printer.AgentStatus, error) {
	client, err := o.newAgentClient()
	if err != nil {
		return nil, usageErrorf("%w", err)
	}
	result := &printer.AgentStatus{Key: o.key}
	if err := client.get(ctx, "/debug/status", result); err != nil {
		return nil, err
	}
	result.Kind = "Overview"
	query := ""
	if o.key != "" {
		query = "?key=" + url.QueryEscape(o.key)
	}
	for path, items := range map[string]any{"members": &result.Members, "targets" + query: &result.Targets, "released-ips" + query: &result.ReleasedIPs} {
		list := struct {
			Items any `json:"items"`
		}{items}
		if err := client.get(ctx, "/debug/"+path, &list); err != nil {
			return nil, err
		}
	}
	return result, nil
}

// agentClient reads an agent's debug endpoint.
type agentClient struct {
	baseURL, token string
	http           http.Client
}

func (o *statusOptions) newAgentClient() (*agentClient, error) {
	c := &agentClient{baseURL: strings.TrimSuffix(cmp.Or(o.address, defaultAgentAddress), "/")}
	if !strings.Contains(c.baseURL, "://") {
		c.baseURL = "http://" + c.baseURL
	}
	tlsConfig := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: o.overrides.ClusterInfo.InsecureSkipTLSVerify}
	if o.caFile != "" {
		pem, err := os.ReadFile(o.caFile)
		if err != nil {
			return nil, fmt.Errorf("read --ca-file: %w", err)
		}
		if tlsConfig.RootCAs = x509.NewCertPool(); !tlsConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s has no PEM certificate", o.caFile)
		}
	}
	if o.tokenFile != "" {
		if !strings.HasPrefix(c.baseURL, "https://") {
			return nil, errors.New("--token-file requires an https:// address, to protect the token")
		}
		token, err := os.ReadFile(o.tokenFile)
		if err != nil {
			return nil, fmt.Errorf("read --token-file: %w", err)
		}
		c.token = strings.TrimSpace(string(token))
	}
	c.http = http.Client{
		Timeout:       agentTimeout,
		Transport:     &http.Transport{TLSClientConfig: tlsConfig}, // bypasses any proxy
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return c, nil
}

func (c *agentClient) get(ctx context.Context, path string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.baseURL+path, nil)
	if err != nil {
		return usageErrorf("invalid --addr: %w", err)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return fmt.Errorf("query the agent: %w; check that it is running and that --addr matches its http.debugAddress", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAgentResponse))
	switch {
	case err != nil:
		return fmt.Errorf("read the agent's response: %w", err)
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("get %s: %s: %.300s", path, resp.Status, strings.TrimSpace(string(body)))
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("%s is not an unstale agent: %w", c.baseURL, err)
	}
	return nil
}
