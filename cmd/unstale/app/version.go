package app

import (
	"runtime"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
)

type versionInfo struct {
	BuildInfo
	GoVersion string `json:"goVersion"`
	Platform  string `json:"platform"`
}

func (v *versionInfo) WriteText(out *printer.Buffer) {
	out.Printf("unstale %s (commit %s, built %s, %s, %s)\n", v.Version, v.Commit, v.Date, v.GoVersion, v.Platform)
}

func newVersionCommand(o *globalOptions) *cobra.Command {
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			info := &versionInfo{
				BuildInfo: o.build,
				GoVersion: runtime.Version(),
				Platform:  runtime.GOOS + "/" + runtime.GOARCH,
			}
			return printer.Print(cmd.OutOrStdout(), output, info)
		},
	}
	addOutputFlag(cmd, &output)
	return cmd
}
