package main

import (
	"io"
	"log"

	"github.com/hashicorp/serf/serf"
)

// serfNode is serf with its defaults, on memberlist configured as for memberlistNode.
type serfNode struct {
	*serf.Serf
	stop func()
}

func openSerf(h *host, name string, seeds []string, value string, failed func(string)) (member, error) {
	cfg := serf.DefaultConfig()
	cfg.NodeName, cfg.Tags = name, map[string]string{label: value}
	cfg.Logger = log.New(io.Discard, "", 0)
	var err error

	cfg.MemberlistConfig, err = memberlistConfig(h, name)
	if err != nil {
		return nil, err
	}

	if failed != nil {
		events := make(chan serf.Event, 1024)
		cfg.EventCh = events
		go func() {
			for e := range events {
				if e, ok := e.(serf.MemberEvent); ok && e.Type == serf.EventMemberFailed {
					for _, m := range e.Members {
						failed(m.Name)
					}
				}
			}
		}()
	}

	s, err := serf.Create(cfg)
	if err != nil {
		return nil, err
	}

	return serfNode{s, keepJoining(func() bool {
		_, err := s.Join(seeds, true)
		return err == nil && s.NumNodes() > 1
	})}, nil
}

// aliveCount excludes leaving members, which serf reports before they are gone.
func (a serfNode) aliveCount() int {
	n := 0
	for _, m := range a.Members() {
		if m.Status == serf.StatusAlive {
			n++
		}
	}
	return n
}

func (a serfNode) hasValue(name, value string) bool {
	for _, m := range a.Members() {
		if m.Name == name {
			return m.Status == serf.StatusAlive && m.Tags[label] == value
		}
	}
	return false
}

func (a serfNode) advertise(value string) error { return a.SetTags(map[string]string{label: value}) }

func (a serfNode) leave() error {
	a.stop()
	if err := a.Leave(); err != nil {
		return err
	}
	return a.Shutdown()
}

func (a serfNode) shutDown() {
	_ = a.Shutdown()
	a.stop()
}
