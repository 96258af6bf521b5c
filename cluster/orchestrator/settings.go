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
	"github.com/clusterparts/clusterparts/internal/pasted/pastedyaml"
)

const (
	nodePort = "7000"
	apiPort  = "6443"
)

// settings is the configuration file, which docs/configuration.md describes. The tag "fills" gives messages the
// name of a setting: see settings_names.go. A section may check its values: see settings_check.go.
type settings struct {
	Name      string              `json:"name" fills:"cluster.Config.Name raftstore.Config.Name membership.Config.Name"`
	Dir       string              `json:"dir" fills:"cluster.Config.Dir container.Config.Dir image.Config.Dir registry.Config.Dir"`
	Listen    string              `json:"listen"`
	Advertise netip.Addr          `json:"advertise"`
	Join      []string            `json:"join" fills:"cluster.Config.Join raftstore.Config.Join membership.Config.Seeds"`
	Token     string              `json:"token"`
	Learner   bool                `json:"learner" fills:"cluster.Config.Learner raftstore.Config.Learner"`
	Labels    clusterparts.Labels `json:"labels" fills:"cluster.Config.Labels cluster.Config.metadata.labels"`
	Taints    []string            `json:"taints"`
	Resources resourceSettings    `json:"resources"`
	Waive     waivedGuards        `json:"waive"`
	Failover  string              `json:"failover"`
	LogLevel  slog.Level          `json:"logLevel"`
	Metrics   string              `json:"metrics"`

	MetricsHosts  []string          `json:"metricsHosts" fills:"cluster.Config.Hosts"`
	InitialTaints []string          `json:"initialTaints"`
	ProbeInterval duration          `json:"probeInterval"`
	KubeletDir    kubeletDirSetting `json:"kubeletDir" fills:"csi.Config.KubeletDir"`

	API        apiSettings       `json:"api" fills:"apiserver.Config"`
	NodeAPI    nodeAPISettings   `json:"nodeAPI" fills:"nodeapi.Config"`
	Network    networkSettings   `json:"network" fills:"cluster.Config.PodNetwork"`
	Gateway    gatewaySettings   `json:"gateway" fills:"ingress.Config"`
	Containers containerSettings `json:"containers" fills:"container.Config image.Config"`
	Devices    deviceSettings    `json:"devices"`
	CSI        csiSettings       `json:"csi" fills:"csi.Config"`
	Logs       logSettings       `json:"logs"`
	Pressure   pressureSettings  `json:"pressure" fills:"cluster.Parts.Pressure"`
	Workers    workerSettings    `json:"workers" fills:"cluster.Parts.Workers"`

	Backups backupSettings `json:"backups" fills:"backup.Schedule"`

	// Custom is Options.Settings. No built-in setting may ever be put into this section.
	Custom any `json:"custom"`
}

type apiSettings struct {
	Listen   string   `json:"listen"`
	Hosts    []string `json:"hosts"`
	AuditLog string   `json:"auditLog"`

	CutOffGrace duration `json:"cutOffGrace"`

	// Issuer has the fields of apiserver.Issuer.
	Issuer struct {
		URL       string `json:"url"`
		KeysURL   string `json:"keysURL"`
		Algorithm string `json:"algorithm"`
	} `json:"issuer"`

	OIDC *oidcSettings `json:"oidc"`

	// Limits has the fields of apiserver.Limits.
	Limits struct {
		Rate                 int `json:"rate"`
		Requests             int `json:"requests"`
		Streams              int `json:"streams"`
		AnonymousRate        int `json:"anonymousRate"`
		AnonymousConnections int `json:"anonymousConnections"`
	} `json:"limits"`
}

func (s *apiSettings) check() error {
	switch s.Issuer.Algorithm {
	case "", "ES256", "RS256":
		return nil
	}
	return fmt.Errorf("api.issuer.algorithm: is %.40q; must be ES256 or RS256", s.Issuer.Algorithm)
}

// loadSettings reads the settings file and the environment, and fills Options.Settings.
func (p *program) loadSettings(flags commonFlags) (*settings, error) {
	s, err := p.readSettings(flags, p.Settings)
	if err != nil {
		return nil, err
	}

	if err := validateValue(p.Settings); err != nil {
		return nil, fmt.Errorf("%s: custom: %w", cmp.Or(flags.settingsFile, p.defaultSettingsFile()), err)
	}

	// The container supervisor must not inherit the token.
	s.Token = strings.TrimSpace(cmp.Or(os.Getenv(p.tokenVariable()), s.Token))
	if err := os.Unsetenv(p.tokenVariable()); err != nil {
		return nil, fmt.Errorf("removing %s from the environment: %w", p.tokenVariable(), err)
	}

	return s, nil
}

// readSettings changes nothing but custom, which it does not validate.
func (p *program) readSettings(flags commonFlags, custom any) (*settings, error) {
	file := cmp.Or(flags.settingsFile, p.defaultSettingsFile())
	text, err := os.ReadFile(file)
	isOptional := flags.settingsFile == "" && errors.Is(err, fs.ErrNotExist)
	if err != nil && !isOptional {
		return nil, fmt.Errorf("reading the settings: %w", err)
	}

	s, err := decodeSettings(text, custom)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}

	s.setDefaults()
	dir := cmp.Or(flags.dir, s.Dir, p.defaultDir())
	s.Dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, fmt.Errorf("finding the node's directory: %w", err)
	}

	if s.Name == "" {
		s.Name = defaultNodeName(s.Dir)
	}

	s.Token = strings.TrimSpace(s.Token)
	return s, nil
}

// decodeSettings reports all unknown fields at once. custom is Options.Settings.
func decodeSettings(text []byte, custom any) (*settings, error) {
	data, err := yaml.YAMLToJSONStrict(text)
	if err := pastedyaml.Check(text, err); err != nil {
		return nil, err
	}

	s := &settings{LogLevel: slog.LevelWarn, Custom: custom}
	errs, err := kjson.UnmarshalStrict(data, s)
	if custom == nil && s.Custom != nil {
		errs = append(errs, errors.New(`unknown field "custom"`))
	}

	if err != nil {
		errs = append(errs, explainDecodingError(data, err))
	} else {
		errs = append(errs, s.checkValues())
	}

	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	return s, nil
}

func (s *settings) setDefaults() {
	s.Listen = cmp.Or(s.Listen, ":"+nodePort)
	s.API.Listen = cmp.Or(s.API.Listen, ":"+apiPort)

	if s.Network.Namespaces == nil {
		s.Network.Namespaces = []string{"*"}
	}
}
