package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	kjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/scheduler"
)

const (
	defaultConfigFile = "/etc/orchestrator.yaml"
	tokenVariable     = "ORCHESTRATOR_TOKEN"
	clusterName       = "cluster"
	nodePort          = "7000"
)

// settings is the configuration file. docs/orchestrator/manual.md describes each field, and the parts check the values.
type settings struct {
	Name      string              `json:"name"`
	Dir       string              `json:"dir"`
	Listen    string              `json:"listen"`
	Advertise netip.Addr          `json:"advertise"`
	Join      []string            `json:"join"`
	Token     string              `json:"token"`
	Labels    clusterparts.Labels `json:"labels"`
	Taints    []string            `json:"taints"`
	Waive     []string            `json:"waive"`
	Failover  string              `json:"failover"`
	LogLevel  slog.Level          `json:"logLevel"`
	Metrics   string              `json:"metrics"`

	API struct {
		Listen   string   `json:"listen"`
		Hosts    []string `json:"hosts"`
		AuditLog string   `json:"auditLog"`
	} `json:"api"`

	Network struct {
		Pods          []netip.Prefix  `json:"pods"`
		Services      []netip.Prefix  `json:"services"`
		VXLAN         state.VXLANMode `json:"vxlan"`
		LoadBalancers []netip.Prefix  `json:"loadBalancers"`
		Namespaces    []string        `json:"namespaces"`
	} `json:"network"`

	Gateway struct {
		HTTP  string `json:"http"`
		HTTPS string `json:"https"`
		ACME  string `json:"acme"`
	} `json:"gateway"`

	Containers struct {
		RuntimeClasses map[string]string   `json:"runtimeClasses"`
		Mirrors        map[string][]string `json:"mirrors"`
		DockerConfig   string              `json:"dockerConfig"`
	} `json:"containers"`
}

func loadSettings(file, dir string) (*settings, error) {
	s := &settings{LogLevel: slog.LevelWarn}
	text, err := os.ReadFile(cmp.Or(file, defaultConfigFile))
	if err != nil && (file != "" || !errors.Is(err, fs.ErrNotExist)) {
		return nil, err
	}

	if err := s.decode(text); err != nil {
		return nil, fmt.Errorf("%s: %w", cmp.Or(file, defaultConfigFile), err)
	}

	host, _ := os.Hostname() // without one, the node asks for a name
	s.Name, s.Token = cmp.Or(s.Name,
		strings.ToLower(host)), strings.TrimSpace(cmp.Or(os.Getenv(tokenVariable), s.Token))

	s.Listen, s.API.Listen = cmp.Or(s.Listen, ":"+nodePort), cmp.Or(s.API.Listen, ":6443")
	if s.Network.Namespaces == nil {
		s.Network.Namespaces = []string{"*"}
	}

	s.Dir, err = filepath.Abs(cmp.Or(dir, s.Dir, "/var/lib/orchestrator"))
	return s, errors.Join(err, os.Unsetenv(tokenVariable)) // or the keeper of the containers would inherit it
}

func (s *settings) decode(text []byte) error {
	data, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return err
	}
	unknown, err := kjson.UnmarshalStrict(data, s)
	_, invalid := s.clusterConfig()
	return errors.Join(append(unknown, err, invalid)...)
}

// clusterConfig lacks Join, Token, Addons and Logger.
func (s *settings) clusterConfig() (cfg cluster.Config, err error) {
	cfg = cluster.Config{
		Name:      s.Name,
		Dir:       s.Dir,
		Cluster:   clusterName,
		Listen:    s.Listen,
		Advertise: netip.AddrPortFrom(s.Advertise, 0),
		Labels:    s.Labels,
		Waive:     s.Waive,
		PodNetwork: cluster.PodNetwork{
			Mode:       cluster.Namespaces,
			Masquerade: true,
			Pods:       s.Network.Pods,
			Services:   s.Network.Services,
			VXLAN:      state.VXLAN{Mode: s.Network.VXLAN},
		},
		// As in Kubernetes, a pod without a probe is ready once it runs.
		Probe: func(context.Context, cluster.Running) error { return nil },
		Tune: func(p *cluster.Parts) {
			p.Worker.Namespaces, p.Scheduler.Scheduler.Score = s.Network.Namespaces, scoreByUse
		},
	}

	cfg.Failover, err = time.ParseDuration(cmp.Or(s.Failover, "30s"))
	if err != nil {
		return cfg, fmt.Errorf("failover: %w", err)
	}

	for i, text := range s.Taints {
		taint, err := scheduler.ParseTaint(text)
		if err != nil {
			return cfg, fmt.Errorf("taints[%d]: %w", i, err)
		}
		cfg.Taints = append(cfg.Taints, taint)
	}

	return cfg, nil
}

// scoreByUse also counts pods, or those that request nothing would all go to one node.
func scoreByUse(_ *scheduler.Pod, n *scheduler.Node, left func(string) int64) float64 {
	free := func(resource string) float64 {
		return float64(left(resource)) / float64(max(n.Allocatable[resource], 1))
	}
	return min(1-(free("cpu")+free("memory")+free("pods"))/3, 1)
}

// In the node's directory:
const (
	storeDir       = "store"
	secretsKeyFile = "secrets.key"
	kubeconfigFile = "kubeconfig" // a server has it once it has been ready
	serversFile    = "servers"    // the arguments of the last join that succeeded
	controlSocket  = "control/socket"
)

func (s *settings) path(name string) string { return filepath.Join(s.Dir, name) }

func (s *settings) has(name string) bool {
	_, err := os.Stat(s.path(name))
	return err == nil
}
