package demo

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/internal/box"
	"github.com/clusterparts/clusterparts/internal/site"
)

// story keeps its first failure, and each step after that does nothing. So a chapter is a plain list of steps.
type story struct {
	site.Story
	err error

	internet   internet
	workers    map[string]*box.Process // their programs, by name
	client     http.Client             // reaches the server, whatever host a URL names
	alice, bob user
}

func run(ctx context.Context, call *orchestrator.Call) error {
	s := &story{workers: map[string]*box.Process{}}
	s.Story = site.Story{
		Out:     call.Stdout,
		Program: site.Program{Name: "sandbox", Settings: commonSettings},
		Needs:   []site.Need{{Package: "busybox", Programs: []string{"busybox"}}},
	}
	defer s.internet.close()
	defer s.client.CloseIdleConnections()

	return s.Tell(ctx, []site.Chapter{
		{Title: "A server and two workers form a cluster", Tell: s.formCluster},
		{Title: "The operator makes a pool and two keys", Tell: s.openForBusiness},
		{Title: "Alice takes a sandbox, and works in it", Tell: s.work},
		{Title: "A command outlives a restart of the worker's program", Tell: s.restartWorker},
		{Title: "A port gets a host name", Tell: s.exposePort},
		{Title: "A sandbox reaches only what it is allowed to", Tell: s.tryNetwork},
		{Title: "Its limits hold", Tell: s.tryLimits},
		{Title: "A paused sandbox stands still", Tell: s.pause},
		{Title: "A snapshot goes on on another machine", Tell: s.restoreSnapshot},
		{Title: "A sandbox sleeps, and wakes", Tell: s.sleep},
		{Title: "Sandboxes end at their expiry, and with their key", Tell: s.end},
	})
}

func (s *story) check(err error) {
	if s.err == nil {
		s.err = err
	}
}

// confirm prints a claim, or fails if the claim does not hold.
func (s *story) confirm(holds bool, claim string, args ...any) {
	if !holds {
		s.check(fmt.Errorf("it is not true that "+claim, args...))
	}
	s.passed(claim, args...)
}

// passed prints what the steps so far have shown.
func (s *story) passed(claim string, args ...any) {
	if s.err == nil {
		fmt.Fprintf(s.Out, "ok: "+claim+"\n", args...)
	}
}

func (s *story) expectText(got, part string) {
	if !strings.Contains(got, part) {
		s.check(fmt.Errorf("got %.500q; want %q in it", got, part))
	}
}

// eventually repeats steps until they succeed.
func (s *story) eventually(ctx context.Context, steps func()) {
	if s.err != nil {
		return
	}

	s.err = site.RepeatUntilNil(ctx, func(context.Context) error {
		s.err = nil
		steps()
		return s.err
	})
}

// operate shows and runs a command on the server.
func (s *story) operate(ctx context.Context, command string) {
	if s.err == nil {
		s.err = s.Enter(ctx, nil, command)
	}
}

// onMachine returns the output of a script that must succeed.
func (s *story) onMachine(ctx context.Context, name, script string) (said string) {
	if s.err == nil {
		said, s.err = s.Machines[name].Run(ctx, nil, script)
	}
	return said
}
