// Package config defines the configuration file of the agent and the CLI.
//
// Load and Parse decode a file strictly, apply defaults, validate the result, and add the targets of the selected
// presets. Methods such as Config.StatusTargets and Kernel.Targets convert a valid Config to the options of the status
// and dataplane packages.
//
// The comments on the configuration types are user documentation: "make generate" copies them to
// docs/reference/configuration.md.
package config
