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
	case len(args) == 0:
		<-signals
	case args[0] == "ignore-signals":
		for {
			<-signals
		}
	default:
		after, err := time.ParseDuration(args[0])
		status := 0
		if len(args) > 1 && err == nil {
			status, err = strconv.Atoi(args[1])
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "pause:", err)
			os.Exit(2)
		}
		select {
		case <-signals:
		case <-time.After(after):
			os.Exit(status)
		}
	}
}
