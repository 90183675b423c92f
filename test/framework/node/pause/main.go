// Command pause is the sandbox and container process of the pods on a test node. It only waits.
//
// Usage:
//
//	pause                  exit on SIGTERM or SIGINT
//	pause ignore-signals   run until killed
//	pause DURATION [CODE]  like the first form, but also exit with CODE after DURATION
package main

import (
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"
)

func main() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	args := os.Args[1:]
	switch {
	case len(args) == 0: // run until a signal arrives
		<-signals
	case args[0] == "ignore-signals": // run until killed
		for {
			<-signals
		}
	default: // DURATION [CODE]: run until a signal arrives or the duration has passed
		lifetime, exitCode, err := parseTimedExit(args)
		if err != nil {
			fmt.Fprintln(os.Stderr, "pause:", err)
			os.Exit(2)
		}
		select {
		case <-signals:
		case <-time.After(lifetime):
			os.Exit(exitCode)
		}
	}
}

// parseTimedExit parses the arguments DURATION [CODE]. The exit code defaults to 0.
func parseTimedExit(args []string) (lifetime time.Duration, exitCode int, err error) {
	lifetime, err = time.ParseDuration(args[0])
	if err != nil {
		return 0, 0, err
	}
	if len(args) == 1 {
		return lifetime, 0, nil
	}
	exitCode, err = strconv.Atoi(args[1])
	return lifetime, exitCode, err
}
