package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// timeBareExec returns the median time of the runtime's own exec in a session's container, started on the worker.
func (p *poolCluster) timeBareExec(ctx context.Context, s *session.Session) (float64, error) {
	// The container is the one whose writable layer has this file.
	word := rand.Text()
	touch := session.Command{Args: []string{"busybox", "touch", "/" + word}}
	if err := s.Run(ctx, touch, session.Streams{}); err != nil {
		return 0, fmt.Errorf("marking the container: %w", err)
	}

	dir := p.worker.dir + "/containers"
	found, _ := filepath.Glob(dir + "/pods/*/*/upper/" + word) // the pattern is valid
	if len(found) != 1 {
		return 0, fmt.Errorf("%d containers have the mark", len(found))
	}
	run := filepath.Dir(filepath.Dir(found[0]))
	id := filepath.Base(filepath.Dir(run)) + "-" + filepath.Base(run)

	// The runtime gets the variables that our node gives it.
	output, err := p.worker.Run("env", "GOMAXPROCS=1", "GOGC=off", p.program, "time", strconv.Itoa(commandsPerRound),
		p.ociRuntime, "--root", dir+"/runtimes/"+p.ociRuntime, "exec", "--detach", id, "busybox", "echo", word)
	if err != nil {
		return 0, err
	}

	var times []float64
	for field := range strings.FieldsSeq(output) {
		millis, err := strconv.ParseFloat(field, 64)
		if err != nil {
			return 0, fmt.Errorf("reading the times of %s: %w", p.ociRuntime, err)
		}
		times = append(times, millis)
	}

	return median(times), nil
}
