package main

import (
	"bytes"
	"cmp"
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
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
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

	served      contents
	versions    map[string][]kube.Object  // of served.objects, by key
	isHeld      bool                      // a file cannot be parsed
	reloads     uint64                    // of the controller, at the last report
	listeners   map[string]netip.AddrPort // as last printed
	hasSessions bool                      // some route has had sticky sessions

	// The metrics page reads these.
	report atomic.Pointer[liveReport]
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
	s.report.Store(&liveReport{whole: func() report { return report{Objects: []objectReport{}} }})

	s.gateway, err = gateway.Open(opt.gateway)
	if err != nil {
		return err
	}
	defer s.gateway.Close()

	s.controller, err = kube.NewController(kube.Config{Gateway: s.gateway, Options: opt.kube})
	if err != nil {
		return err
	}
	defer s.controller.Close()

	if opt.metrics != "" {
		page, err := s.serveMetricsPage(opt.metrics)
		if err != nil {
			return fmt.Errorf("-metrics: %w", err)
		}
		defer page.Close()
		s.opt.metrics = page.Addr
		if !opt.json {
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

func (s *server) warnOfSessions(o kube.Object) {
	if s.opt.gateway.CookieKey == nil && !s.hasSessions && s.asksForSessions(o) {
		s.hasSessions = true
		s.in.Say("without -cookie-key-file, sticky sessions hold only on this instance and until it ends")
	}
}

func (s *server) asksForSessions(o kube.Object) bool {
	if o.Kind() == "Ingress" {
		return cmp.Or(o.Annotation("nginx.ingress.kubernetes.io/affinity"),
			s.opt.kube.DefaultAnnotations["affinity"]) == "cookie"
	}
	manifest, _ := o.MarshalJSON() // an invalid one is not served
	return bytes.Contains(manifest, []byte(`"sessionPersistence":{`))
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
			if err = s.controller.Sync(0); err == nil && s.controller.Stats().Reloads != s.reloads {
				err = s.reportChanges()
			}
		case <-poll.C:
			if files.Changed() {
				if err = s.loadManifests(ctx); err == nil {
					s.in.Say("reloaded; faults: %d, problems: %d", s.in.Faults(), len(s.report.Load().problems))
				}
			}
		}

		if err != nil && ctx.Err() == nil {
			s.in.Say("keeping the previous routes: %v", err)
		}
	}
}

// loadManifests adds services before the routes that lead to them, and removes them after, so that no request falls
// between.
func (s *server) loadManifests(ctx context.Context) error {
	next, err := s.in.readContents(ctx)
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
	case s.isHeld:
		s.isHeld, err = false, s.controller.SetExtendSpec(nil)
	}

	previous, before, after := s.served, s.versions, versionsByKey(next.objects)
	s.served, s.versions = next, after
	visitChanged(next.groups, previous.groups, func(service clusterparts.Service, _ bool) {
		if err := s.controller.SetService(service); err != nil {
			s.in.Fault(err)
		}
	})

	s.faults.Store(int64(s.in.Faults()))
	for key, versions := range after {
		if slices.Equal(before[key], versions) { // to set an invalid one again would translate it again
			continue
		}
		for _, o := range versions {
			if setErr := s.controller.SetObject(o); o.Err() == nil { // the faults of the others have been printed
				err = errors.Join(err, setErr)
			}
			s.warnOfSessions(o)
		}
	}

	for key := range before {
		if after[key] == nil {
			err = errors.Join(err, s.controller.DeleteObject(key))
		}
	}

	err = errors.Join(err, s.controller.Sync(0))
	visitChanged(previous.groups, next.groups, func(service clusterparts.Service, stays bool) {
		if !stays {
			err = errors.Join(err, s.controller.DeleteService(service.Key()))
		}
	})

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

// liveReport puts off the objects that have no problem, until somebody asks for them.
type liveReport struct {
	problems []string
	whole    func() report
}

func (s *server) newLiveReport() *liveReport {
	objects, warnings := s.served.objects, s.controller.Warnings()
	var troubled []kube.Object
	for _, o := range objects {
		status, hasStatus := s.controller.Status(o.Key())
		if o.Err() != nil || len(findProblems(o, status, hasStatus, s.opt.kube)) > 0 {
			troubled = append(troubled, o)
		}
	}

	return &liveReport{
		problems: newReport(troubled, s.controller.Status, warnings, s.opt.kube).listProblems(),
		whole: sync.OnceValue(func() report {
			return newReport(objects, s.controller.Status, warnings, s.opt.kube)
		}),
	}
}

func (s *server) syncGateway() error {
	if err := s.controller.Sync(0); err != nil {
		return err
	}
	return s.reportChanges()
}

// reportChanges prints the problems that are new, and the listeners if they have changed.
func (s *server) reportChanges() error {
	s.reloads = s.controller.Stats().Reloads
	r := s.newLiveReport()
	isKnown := map[string]bool{}
	for _, p := range s.report.Swap(r).problems {
		isKnown[p] = true
	}

	for _, p := range r.problems {
		if !isKnown[p] {
			s.in.Say("%s", p)
		}
	}

	listeners := s.gateway.Addrs()
	if maps.Equal(listeners, s.listeners) {
		return nil
	}

	s.listeners = listeners
	if s.opt.json {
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
