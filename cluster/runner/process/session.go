//go:build unix

package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// offerSession offers only commands: a process has no root of its own that paths could be kept within.
func (s *processRun) offerSession(p *process) {
	run := func(ctx context.Context, c session.Command, streams session.Streams) error {
		return s.runForSession(ctx, p, c, streams)
	}
	s.pod.SessionWith(session.Backend{Run: run})
}

func (s *processRun) runForSession(ctx context.Context, p *process, c session.Command, streams session.Streams) error {
	if c.TTY {
		return errNoTerminal
	}
	if c.User != "" {
		return fmt.Errorf("cluster: Processes runs commands only as the pod's user: %w", errors.ErrUnsupported)
	}

	// A pod's words and variables are expanded, and a session's are not.
	literal := strings.NewReplacer("$", "$$")

	pod := s.pod
	pod.WorkDir = cmp.Or(c.WorkDir, pod.WorkDir)
	pod.Env = map[string]string{}
	maps.Copy(pod.Env, s.pod.Env)
	for name, value := range c.Env {
		pod.Env[name] = literal.Replace(value)
	}

	e := runner.Exec{Stdin: streams.Stdin, Stdout: streams.Stdout, Stderr: streams.Stderr}
	for _, word := range c.Args {
		e.Command = append(e.Command, literal.Replace(word))
	}

	return s.runWithStreams(ctx, p, pod, e)
}
