package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

const clusterName = "cluster"

// prepareSetup turns the settings into the node's configuration, and lets the program change it. servers are the
// arguments of "join".
func (p *program) prepareSetup(s *settings, servers []string, log io.Writer) (*Setup, error) {
	cfg, err := p.nodeConfigOf(s, servers)
	if err != nil {
		return nil, err
	}

	logging := &slog.HandlerOptions{Level: s.LogLevel, ReplaceAttr: p.rewordLogAttribute}
	cfg.Logger = slog.New(slog.NewTextHandler(log, logging))
	cfg.Controllers = slices.Clone(p.Controllers)
	cfg.Addons = slices.Clone(p.Addons)

	setup := &Setup{
		Role:    cluster.ServerRole,
		Cluster: cfg,
		API: apiserver.Config{
			Listen:      s.API.Listen,
			Hosts:       s.API.Hosts,
			Limits:      apiserver.Limits(s.API.Limits),
			Issuer:      apiserver.Issuer(s.API.Issuer),
			CutOffGrace: time.Duration(s.API.CutOffGrace),
			Rules:       cel.Rules,
		},
	}
	if cfg.OpensWorker() {
		setup.Role = cluster.WorkerRole
		if s.Failover == "" {
			setup.Cluster.Failover = 0 // the worker takes its servers'
		}
	}

	if setup.Role == cluster.ServerRole && s.API.OIDC != nil {
		setup.API.OIDC, err = s.API.OIDC.load()
		if err != nil {
			return nil, err
		}
	}

	if err := p.callConfigure(setup); err != nil {
		return nil, fmt.Errorf("configuring the node: %w", err)
	}

	setup.Cluster.Logger = cmp.Or(setup.Cluster.Logger, slog.New(slog.DiscardHandler))
	setup.Cluster.Tune = p.tuneBefore(s, setup.Cluster.Tune)

	return setup, nil
}

// nodeConfigOf returns what follows from the settings and the node's directory. It writes nothing.
func (p *program) nodeConfigOf(s *settings, servers []string) (cluster.Config, error) {
	cfg, err := s.clusterConfig()
	if err != nil {
		return cfg, err
	}

	if err := p.chooseCluster(s, servers, &cfg); err != nil {
		return cfg, err
	}

	if s.Learner && cfg.Token == cluster.NewCluster {
		return cfg, errors.New("learner: must be false on a cluster's first server")
	}

	return cfg, nil
}

func (p *program) callConfigure(setup *Setup) error {
	if p.Configure == nil {
		return nil
	}

	before := setup.Cluster
	before.Join = slices.Clone(before.Join)
	if err := p.Configure(setup); err != nil {
		return err
	}

	after := &setup.Cluster
	errs := validation.FieldErrors{Object: "orchestrator.Setup"}
	for _, field := range []struct {
		name      string
		isChanged bool
	}{
		{"Name", after.Name != before.Name},
		{"Dir", after.Dir != before.Dir},
		{"Cluster", after.Cluster != before.Cluster},
		{"Join", !slices.Equal(after.Join, before.Join)},
		{"Token", after.Token != before.Token},
		{"TLS", after.TLS != before.TLS},
	} {
		if field.isChanged {
			errs.Add("Cluster."+field.name, "must not be changed, since the built-in commands rely on it")
		}
	}

	return errs.Err()
}

// nodeConfig returns what identifies the node's directory to package backup.
func (s *settings) nodeConfig() cluster.Config {
	return cluster.Config{Name: s.Name, Dir: s.Dir, Cluster: clusterName}
}

// clusterConfig returns what follows from the settings alone.
func (s *settings) clusterConfig() (cluster.Config, error) {
	failover, err := time.ParseDuration(cmp.Or(s.Failover, "30s"))
	if err != nil {
		return cluster.Config{}, fmt.Errorf("failover: is %.40q; must be a time such as 30s", s.Failover)
	}

	taints, err := parseTaints("taints", s.Taints)
	if err != nil {
		return cluster.Config{}, err
	}

	initialTaints, err := parseTaints("initialTaints", s.InitialTaints)
	if err != nil {
		return cluster.Config{}, err
	}

	return cluster.Config{
		Name:          s.Name,
		Dir:           s.Dir,
		Cluster:       clusterName,
		Listen:        s.Listen,
		Advertise:     netip.AddrPortFrom(s.Advertise, 0),
		Hosts:         s.MetricsHosts,
		Learner:       s.Learner,
		Labels:        s.Labels,
		Taints:        taints,
		InitialTaints: initialTaints,
		Waive:         s.Waive,
		Failover:      failover,
		ProbeInterval: time.Duration(s.ProbeInterval),
		PodNetwork:    s.Network.podNetwork(),
		// As in Kubernetes, a pod without a probe is ready once it runs.
		Probe: func(context.Context, cluster.Running) error { return nil },
	}, nil
}

// tuneBefore returns the orchestrator's tuning, followed by the program's, which may be nil.
func (p *program) tuneBefore(s *settings, next func(*cluster.Parts)) func(*cluster.Parts) {
	return func(parts *cluster.Parts) {
		parts.Scheduler.Scheduler.Score = scoreByUse
		s.Network.tune(parts)
		s.Logs.tune(parts)
		s.Pressure.tune(parts)
		s.Workers.tune(parts)
		if parts.Store != nil {
			parts.Store.RecoverySteps = p.describeRecovery()
		}

		if next != nil {
			next(parts)
		}

		nameRegistry(parts) // the program may have changed the zone
	}
}

// scoreByUse also counts pods, or those that request nothing would all go to one node.
func scoreByUse(_ *scheduler.Pod, n *scheduler.Node, left func(string) int64) float64 {
	free := func(resource string) float64 {
		return float64(left(resource)) / float64(max(n.Allocatable[resource], 1))
	}
	return min(1-(free("cpu")+free("memory")+free("pods"))/3, 1)
}
