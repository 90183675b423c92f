package main

import (
	"context"
	"strings"
	"time"
)

const (
	// burstPatience is how long after the last event entries may still be as they were.
	burstPatience = 10 * time.Second
	// auditDelay is how long the server may be at requests that their clients have given up. It notes them when they
	// end.
	auditDelay = 5 * time.Second
)

// A burst is what came of it when many agents had to write their keys in one resource at about the same time.
type burst struct {
	left      int           // keys that were not written burstPatience after the last event
	lost      int           // keys that never were
	settled   time.Duration // from the last event until all keys were written, or were given up
	nearly    time.Duration // likewise, until all but 1 % were
	patches   int           // sent to one resource, at most
	refused   int           // of these
	written   []version     // of all resources
	keyWrites int           // keys added, changed or removed in one resource, at most
	memory    int64         // the API server's peak; 0: not known on this platform
}

// measureBurst measures what play sets off, which returns the time of its last event. left counts the keys that are not
// written after these versions; they are given up when the limit is over.
func (c *cluster) measureBurst(ctx context.Context, log auditLog, program string, logs []*versionLog,
	limit time.Duration, left func([]version) int,
	play func() (time.Time, error)) (b burst, err error) {
	start := time.Now()
	peak := watchResident(c.server.PID())
	defer func() { b.memory = peak() }()
	last, err := play()
	if err == nil {
		err = pause(ctx, time.Until(last.Add(burstPatience)))
	}
	if err != nil {
		return b, err
	}
	leftAt := func(t time.Time) (sum int) {
		for _, versions := range logs {
			sum += left(versions.between(start, t))
		}
		return sum
	}
	for leftAt(time.Now()) > 0 && time.Since(last) < limit {
		if err := pause(ctx, 100*time.Millisecond); err != nil {
			return b, err
		}
	}
	end := time.Now()
	b.left, b.lost = leftAt(last.Add(burstPatience)), leftAt(end)
	for _, versions := range logs {
		keyWrites := 0
		for _, v := range versions.between(start, end) {
			b.written, keyWrites = append(b.written, v), keyWrites+v.added+v.changed+v.removed
		}
		b.keyWrites = max(b.keyWrites, keyWrites)
	}
	b.settled, b.nearly = end.Sub(last), end.Sub(last)
	few := leftAt(start) / 100
	for _, v := range b.written {
		n, elapsed := leftAt(v.at), max(0, v.at.Sub(last))
		if n == 0 {
			b.settled = min(b.settled, elapsed)
		}
		if n <= few {
			b.nearly = min(b.nearly, elapsed)
		}
	}
	if err := pause(ctx, auditDelay); err != nil {
		return b, err
	}
	sent, err := log.counts(program, start, end)
	if err != nil {
		return b, err
	}
	failed, err := log.failures(program, start, end)
	b.patches, b.refused = patches(sent), patches(failed)
	return b, err
}

// patches returns the highest number of status patches for one resource type. A burst writes one resource of each type.
func patches(counts map[string]int) (highest int) {
	for class, n := range counts {
		if strings.HasPrefix(class, "PATCH ") && strings.HasSuffix(class, "/status") {
			highest = max(highest, n)
		}
	}
	return highest
}

// watchResident follows a process's resident memory; the function that it returns ends that and gives the most that was
// seen.
func watchResident(pid int) (stop func() int64) {
	end, result := make(chan struct{}), make(chan int64)
	go func() {
		interval := time.NewTicker(50 * time.Millisecond)
		defer interval.Stop()
		var peak int64
		for {
			u, _ := standing(pid)
			peak = max(peak, u.memory)
			select {
			case <-end:
				result <- peak
				return
			case <-interval.C:
			}
		}
	}()
	return func() int64 {
		close(end)
		return <-result
	}
}
