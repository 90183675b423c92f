package app

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/spf13/cobra"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
)

type agentOptions struct {
	*globalOptions
	configFile string
	node       string
	role       string
	logFormat  string
	logLevel   string
}

var agentRoles = map[string]gossip.Role{"agent": gossip.RoleAgent, "pruner": gossip.RolePruner}

func newAgentCommand(global *globalOptions) *cobra.Command {
	o := &agentOptions{globalOptions: global}
	cmd := &cobra.Command{
		Use:   "agent",
		Short: "Run the node agent",
		Long: `Run the agent of one node. Agents discover each other through gossip, and elect
an owner for each resource.

The configuration file is reloaded when it changes. An invalid change pauses the
agent's removals until the file is valid again.

On SIGTERM or SIGINT, the agent clears its own entries and exits within 58
seconds. A second signal exits immediately. The exit code is 1 if the agent
failed, 2 for invalid flags or configuration, and 4 if its entries were not
cleared.`,
		Example: `  unstale agent --config /etc/unstale/unstale.yaml
  unstale agent --config unstale.yaml --node worker-1 --log-format console`,
		Args: cobra.NoArgs,
		RunE: o.run,
	}
	cmd.Flags().StringVar(&o.configFile, "config", "", "Path to the configuration `file`")
	addNodeFlag(cmd, &o.node)
	addEnumFlag(cmd, &o.role, "role", "", "Role of the agent. Only pruners perform node recovery", "agent", "pruner")
	addEnumFlag(cmd, &o.logFormat, "log-format", "", "Log format", logFormatJSON, logFormatConsole)
	addEnumFlag(cmd, &o.logLevel, "log-level", "", "Minimum log level. Removals are always logged", "info", "debug", "warn", "error")
	return cmd
}

func (o *agentOptions) run(cmd *cobra.Command, _ []string) error {
	if o.configFile == "" {
		return usageErrorf("--config is required")
	}
	if strings.HasPrefix(o.configFile, configMapPrefix) {
		return usageErrorf("an agent reads only a file; mount the ConfigMap, and pass the path of %s", config.ConfigMapKey)
	}
	node, err := localNodeName(o.node)
	if err != nil {
		return err
	}

	level, err := zapcore.ParseLevel(o.logLevel)
	if err != nil {
		return err
	}
	if o.verbosity > 0 && !cmd.Flags().Changed("log-level") {
		level = zap.DebugLevel
	}
	// Removals are logged at the info level and must never be dropped, so this logger always accepts that level. The agent
	// applies a higher --log-level only to its other log entries.
	log := newLogger(cmd.ErrOrStderr(), o.logFormat, min(level, zap.InfoLevel))

	restConfig, err := o.restConfig(cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	// Make Go's garbage collector respect the container's memory limit, if there is one.
	if _, err := memlimit.Set(); err != nil {
		log.Debug("failed to read the container's memory limit", zap.Error(err))
	}

	nodeAgent, err := agent.New(agent.Options{
		ConfigFile: o.configFile,
		Node:       node,
		Role:       agentRoles[o.role],
		Version:    o.build.Version,
		API:        restConfig,
		UserAgent:  o.userAgent(),
		Log:        log,
		LogLevel:   level,
	})
	if err != nil {
		return usageErrorf("%w", err)
	}
	return runAgent(cmd.Context(), nodeAgent.Run, log, os.Exit)
}

// runAgent returns an error with the exit code. It calls exit if the agent outlives ctx by agent.StopTimeout.
func runAgent(ctx context.Context, run func(context.Context) error, log *zap.Logger, exit func(code int)) error {
	context.AfterFunc(ctx, func() {
		// A shutdown only exceeds StopTimeout if it is stuck, for example writing its log to a full pipe.
		time.AfterFunc(deadline.Of(agent.StopTimeout), func() { exit(exitEntriesLeft) })
	})

	err := run(ctx)
	if _, ok := errors.AsType[*agent.EntriesLeftError](err); ok {
		log.Error("stopped", zap.Error(err))
		return &exitError{code: exitEntriesLeft}
	}
	if err != nil {
		return &exitError{code: exitFailed} // the agent has logged the error
	}
	return nil
}
