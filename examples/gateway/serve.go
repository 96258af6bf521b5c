package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

const (
	pollInterval = 250 * time.Millisecond // for changed files
	bindInterval = 5 * time.Second        // for ports that were taken
)

// server keeps a gateway in line with the manifests.
type server struct {
	in         *input
	opt        options
	stdout     io.Writer
	gateway    *gateway.Gateway
	controller *kube.Controller

	served      kube.Snapshot
	held        gateway.Spec              // what the files say, while one of them cannot be parsed
	listeners   map[string]netip.AddrPort // as last printed
	hasSessions bool                      // some route has had sticky sessions

	// The metrics page reads these.
	report atomic.Pointer[report]
	faults atomic.Int64 // of the last read
}

// serveManifests serves until ctx ends, and then lets requests finish.
func serveManifests(ctx context.Context, in *input, opt options, stdout, stderr io.Writer) (err error) {
	level := slog.LevelWarn
	if opt.verbose {
		level = slog.LevelInfo
	}
	opt.gateway.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: level}))
	accessLog := stdout
	if opt.accessLog != "-" && opt.accessLog != "off" {
		file, openErr := os.OpenFile(opt.accessLog, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o640)
		if openErr != nil {
			return fmt.Errorf("-access-log: %w", openErr)
		}
		defer func() { err = errors.Join(err, file.Close()) }()
		accessLog = file
	}
	switch {
	case opt.accessLog == "off":
	case opt.json:
		opt.gateway.AccessLog = slog.New(gateway.NewJSONHandler(accessLog))
	default:
		opt.gateway.AccessLog = slog.New(gateway.NewCombinedHandler(accessLog))
	}

	s := &server{in: in, opt: opt, stdout: stdout}
	s.report.Store(&report{Objects: []objectReport{}})
	if s.gateway, err = gateway.Open(opt.gateway); err != nil {
		return err
	}
	defer s.gateway.Close()
	opt.kube.ExtendSpec = func(spec *gateway.Spec) error {
		s.warnOfSessions(spec)
		s.closeHeldGuards(spec)
		return nil
	}
	if s.controller, err = kube.NewController(kube.Config{Gateway: s.gateway, Options: opt.kube}); err != nil {
		return err
	}
	defer s.controller.Close()
	if opt.metrics != "" {
		page, err := s.serveMetricsPage(opt.metrics)
		if err != nil {
			return fmt.Errorf("-metrics: %w", err)
		}
		defer page.Close()
		if s.opt.metrics = page.Addr; !opt.json {
			in.Say("metrics are on http://%s/", page.Addr)
		}
	}
	if err := s.followFiles(ctx); ctx.Err() == nil {
		return err
	}
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), opt.grace)
	defer cancel()
	if s.gateway.Shutdown(grace) != nil && opt.grace > 0 {
		in.Say("connections that were still busy after %v have been closed", opt.grace)
	}
	return nil
}

func (s *server) warnOfSessions(spec *gateway.Spec) {
	if s.opt.gateway.CookieKey == nil && !s.hasSessions && slices.ContainsFunc(spec.Routes, func(r gateway.Route) bool { return r.Sticky != nil }) {
		s.hasSessions = true
		s.in.Say("without -cookie-key-file, sticky sessions hold only on this instance and until it ends")
	}
}

// followFiles fails only at the start, if a file cannot be parsed or there is nothing to serve.
func (s *server) followFiles(ctx context.Context) error {
	files := manifests.NewFiles(s.opt.paths...)
	if err := s.loadManifests(ctx); err != nil {
		return err
	}
	if len(s.listeners) == 0 {
		return fmt.Errorf("%w; -port replaces a port that is taken or needs privileges", errNothingToServe)
	}
	poll, bind := time.NewTicker(pollInterval), time.NewTicker(bindInterval)
	defer poll.Stop()
	defer bind.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return nil
		case <-bind.C:
			err = s.syncGateway()
		case <-poll.C:
			if files.Changed() {
				if err = s.loadManifests(ctx); err == nil {
					s.in.Say("reloaded; faults: %d, problems: %d", s.in.Faults(), len(s.report.Load().listProblems()))
				}
			}
		}
		if err != nil && ctx.Err() == nil {
			s.in.Say("keeping the previous routes: %v", err)
		}
	}
}

// loadManifests adds services before the routes that lead to them, and removes them after, so that no request falls between.
func (s *server) loadManifests(ctx context.Context) error {
	next, err := s.in.readSnapshot(ctx)
	if err != nil {
		if ctx.Err() == nil { // otherwise the read may still be going on
			s.faults.Store(int64(max(s.in.Faults(), 1)))
		}
		return err
	}
	switch {
	case s.in.IsPartial() && s.listeners == nil:
		return fmt.Errorf("nothing is served: %w", errHeld)
	case s.in.IsPartial():
		s.faults.Store(int64(s.in.Faults()))
		return s.holdManifests(next)
	case len(s.held.Listeners) > 0:
		s.held, err = gateway.Spec{}, s.translateAgain()
	}
	hasService := map[string]bool{}
	for _, service := range next.Services {
		hasService[service.Key()] = true
		if err := s.controller.SetService(service); err != nil {
			s.in.Fault(err)
		}
	}
	s.faults.Store(int64(s.in.Faults()))
	before, after := versionsByKey(s.served.Objects), versionsByKey(next.Objects)
	for _, o := range next.Objects {
		if slices.Equal(before[o.Key()], after[o.Key()]) { // to set an invalid one again would compile all routes
			continue
		}
		if setErr := s.controller.SetObject(o); o.Err() == nil { // the faults of the others have been printed
			err = errors.Join(err, setErr)
		}
	}
	previous := s.served
	s.served = next
	for _, o := range previous.Objects {
		if after[o.Key()] == nil {
			err = errors.Join(err, s.controller.DeleteObject(o.Key()))
		}
	}
	err = errors.Join(err, s.syncGateway())
	for _, service := range previous.Services {
		if !hasService[service.Key()] {
			err = errors.Join(err, s.controller.DeleteService(service.Key()))
		}
	}
	return errors.Join(err, s.syncGateway())
}

// versionsByKey has two for an object that is invalid and has a last valid version.
func versionsByKey(objects []kube.Object) map[string][]kube.Object {
	versions := make(map[string][]kube.Object, len(objects))
	for _, o := range objects {
		versions[o.Key()] = append(versions[o.Key()], o)
	}
	return versions
}

// syncGateway prints the problems that are new, and the listeners if they have changed.
func (s *server) syncGateway() error {
	if err := s.controller.Sync(0); err != nil {
		return err
	}
	r := newReport(s.served.Objects, s.controller.Status, s.controller.Warnings(), s.opt.kube)
	isKnown := map[string]bool{}
	for _, p := range s.report.Swap(&r).listProblems() {
		isKnown[p] = true
	}
	for _, p := range r.listProblems() {
		if !isKnown[p] {
			s.in.Say("%s", p)
		}
	}
	listeners := s.gateway.Addrs()
	if maps.Equal(listeners, s.listeners) {
		return nil
	}
	if s.listeners = listeners; s.opt.json {
		return json.NewEncoder(s.stdout).Encode(struct {
			Listeners map[string]netip.AddrPort `json:"listeners"`
			Metrics   string                    `json:"metrics,omitempty"`
		}{listeners, s.opt.metrics})
	}
	for _, name := range slices.Sorted(maps.Keys(listeners)) {
		s.in.Say("%s listens on %s", name, listeners[name])
	}
	if len(listeners) == 0 {
		s.in.Say("there is no listener any more")
	}
	return nil
}
