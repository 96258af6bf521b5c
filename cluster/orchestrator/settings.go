package orchestrator

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	kjson "sigs.k8s.io/json"
	"sigs.k8s.io/yaml"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
)

const (
	nodePort = "7000"
	apiPort  = "6443"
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
		MTU           int             `json:"mtu"`
		AllowOverlap  bool            `json:"allowOverlap"`
		LoadBalancers []netip.Prefix  `json:"loadBalancers"`
		Namespaces    []string        `json:"namespaces"`
	} `json:"network"`

	Gateway    gatewaySettings   `json:"gateway"`
	Containers containerSettings `json:"containers"`

	Backups struct {
		Every string `json:"every"`
		Keep  int    `json:"keep"`
		Dir   string `json:"dir"`
	} `json:"backups"`

	// Custom is Options.Settings. No built-in setting may ever be put into this section.
	Custom any `json:"custom"`
}

// loadSettings reads the settings file and the environment, and fills Options.Settings.
func (p *program) loadSettings(flags commonFlags) (*settings, error) {
	file := cmp.Or(flags.settingsFile, p.defaultSettingsFile())
	text, err := os.ReadFile(file)
	isOptional := flags.settingsFile == "" && errors.Is(err, fs.ErrNotExist)
	if err != nil && !isOptional {
		return nil, fmt.Errorf("reading the settings: %w", err)
	}

	s, err := decodeSettings(text, p.Settings)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}

	s.setDefaults()
	dir := cmp.Or(flags.dir, s.Dir, p.defaultDir())
	s.Dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("finding the node's directory: %w", err)
	}

	// The container supervisor must not inherit the token.
	s.Token = strings.TrimSpace(cmp.Or(os.Getenv(p.tokenVariable()), s.Token))
	if err := os.Unsetenv(p.tokenVariable()); err != nil {
		return nil, fmt.Errorf("removing %s from the environment: %w", p.tokenVariable(), err)
	}

	return s, nil
}

// decodeSettings reports all unknown fields at once. custom is Options.Settings.
func decodeSettings(text []byte, custom any) (*settings, error) {
	data, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return nil, err
	}

	s := &settings{LogLevel: slog.LevelWarn, Custom: custom}
	errs, err := kjson.UnmarshalStrict(data, s)
	if custom == nil && s.Custom != nil {
		errs = append(errs, errors.New(`unknown field "custom"`))
	}

	_, invalid := s.clusterConfig()
	_, invalidBackups := s.backupSchedule()
	if err := errors.Join(append(errs, err, invalid, invalidBackups)...); err != nil {
		return nil, err
	}

	if err := validateValue(custom); err != nil {
		return nil, fmt.Errorf("custom: %w", err)
	}

	return s, nil
}

func (s *settings) setDefaults() {
	host, _ := os.Hostname() // without one, the node asks for a name
	s.Name = cmp.Or(s.Name, strings.ToLower(host))
	s.Listen = cmp.Or(s.Listen, ":"+nodePort)
	s.API.Listen = cmp.Or(s.API.Listen, ":"+apiPort)

	if s.Network.Namespaces == nil {
		s.Network.Namespaces = []string{"*"}
	}
}
