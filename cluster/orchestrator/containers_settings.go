package orchestrator

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/scheduler"
)

// containerSettings is the section "containers". docs/configuration.md describes it.
type containerSettings struct {
	Runtime        string            `json:"runtime" fills:"container.Config.Program"`
	RuntimeClasses map[string]string `json:"runtimeClasses"`
	Cgroup         string            `json:"cgroup"`
	Reserved       reservedSettings  `json:"reserved"`
	PodPIDs        int64             `json:"podPIDs"`
	UnsafeSysctls  []string          `json:"unsafeSysctls"`
	UserIDs        idRangeSettings   `json:"userIDs"`

	Registries   registriesSettings  `json:"registries" fills:"image.Config.TLS image.Config.PlainHTTP"`
	Mirrors      map[string][]string `json:"mirrors"`
	DockerConfig string              `json:"dockerConfig"`

	CollectFrom   int      `json:"collectFrom"`
	CollectTo     int      `json:"collectTo"`
	MaxImageBytes byteSize `json:"maxImageBytes"`
	MaxExpansion  int      `json:"maxExpansion"`

	Pushed pushedSettings `json:"pushed" fills:"registry.Config"`
}

// reservedSettings are the amounts that pods leave to the node.
type reservedSettings scheduler.Resources

func (s *reservedSettings) UnmarshalJSON(data []byte) error {
	return (*scheduler.Resources)(s).UnmarshalJSON(data)
}

// idRangeSettings are the machine's IDs for the user namespaces of pods.
type idRangeSettings struct {
	First uint32 `json:"first"`
	Count uint32 `json:"count"`
}

// registriesSettings has the settings of other registries, of mirrors and of token servers, by host.
type registriesSettings map[string]registrySettings

type registrySettings struct {
	PlainHTTP    bool   `json:"plainHTTP"`
	CA           string `json:"ca"`
	Certificate  string `json:"certificate"`
	Key          string `json:"key"`
	Username     string `json:"username"`
	Password     string `json:"password"`
	PasswordFile string `json:"passwordFile"`
}

func registrySettingName(host string) string {
	return fmt.Sprintf("containers.registries[%.80s]", host)
}

func (s registriesSettings) check() error {
	var errs []error
	for _, host := range slices.Sorted(maps.Keys(s)) {
		name := registrySettingName(host)
		if parsed, err := url.Parse("//" + host); err != nil || host == "" || parsed.Host != host ||
			strings.Contains(host, "*") {
			errs = append(errs, fmt.Errorf("%s: must be a host as in an image's name, such as corp.example:5000", name))
		}
		if err := s[host].findContradiction(); err != nil {
			errs = append(errs, fmt.Errorf("%s.%w", name, err))
		}
	}

	return errors.Join(errs...)
}

// findContradiction returns an error that begins with the name of a field.
func (r registrySettings) findContradiction() error {
	hasPassword := r.Password != "" || r.PasswordFile != ""
	switch {
	case r.PlainHTTP && (r.CA != "" || r.Certificate != ""):
		return errors.New("plainHTTP: excludes ca and certificate")
	case (r.Certificate == "") != (r.Key == ""):
		return errors.New("certificate: needs key, and key needs certificate")
	case r.Password != "" && r.PasswordFile != "":
		return errors.New("password: excludes passwordFile")
	case hasPassword && r.Username == "":
		return errors.New("username: is required with a password")
	case !hasPassword && r.Username != "":
		return errors.New("password: or passwordFile is required with username")
	}

	return nil
}

// anyDir stands for the node's directory in a check, since that is not known yet when the file is read.
const anyDir = "."

func (s *containerSettings) check() error {
	errs := []error{s.runtimeConfig(anyDir).Validate()}
	if from := cmp.Or(s.CollectFrom, 85); s.CollectTo > from {
		errs = append(errs, fmt.Errorf(
			"containers.collectTo: is %d; must not exceed containers.collectFrom, which is %d", s.CollectTo, from))
	}

	return errors.Join(errs...)
}

// checkMachine returns the faults that check must not look for, since they depend on the machine.
func (s *containerSettings) checkMachine() error { return s.runtimeConfig(anyDir).CheckMachine() }

// runtimeConfig has the fields that this section fills.
func (s *containerSettings) runtimeConfig(dir string) container.Config {
	return container.Config{
		Dir:            dir,
		Program:        s.Runtime,
		RuntimeClasses: s.RuntimeClasses,
		Cgroup:         s.Cgroup,
		Reserved:       s.Reserved,
		PodPIDs:        s.PodPIDs,
		UnsafeSysctls:  s.UnsafeSysctls,
		UserIDs:        container.IDRange(s.UserIDs),
		ServiceLinks:   true,
	}
}

// imageConfig reads the files that the settings name.
func (s *containerSettings) imageConfig() (image.Config, error) {
	cfg := image.Config{
		Mirrors:       s.Mirrors,
		DockerConfig:  s.DockerConfig,
		TLS:           map[string]*tls.Config{},
		CollectFrom:   s.CollectFrom,
		CollectTo:     s.CollectTo,
		MaxImageBytes: int64(s.MaxImageBytes),
		MaxExpansion:  s.MaxExpansion,
	}

	for _, host := range slices.Sorted(maps.Keys(s.Registries)) {
		if err := s.Registries[host].addTo(&cfg, host); err != nil {
			return image.Config{}, fmt.Errorf("%s.%w", registrySettingName(host), err)
		}
	}

	return cfg, nil
}

// addTo returns an error that begins with the name of a field.
func (r registrySettings) addTo(cfg *image.Config, host string) (err error) {
	if r.PlainHTTP {
		cfg.PlainHTTP = append(cfg.PlainHTTP, host)
	}

	if r.CA != "" || r.Certificate != "" {
		cfg.TLS[host], err = r.tlsConfig()
		if err != nil {
			return err
		}
	}

	if r.Username != "" {
		password, err := r.readPassword()
		if err != nil {
			return fmt.Errorf("passwordFile: %w", err)
		}
		login := image.Credential{Registry: host, Username: r.Username, Password: password}
		cfg.Credentials = append(cfg.Credentials, login)
	}

	return nil
}

func (r registrySettings) tlsConfig() (cfg *tls.Config, err error) {
	cfg = &tls.Config{MinVersion: tls.VersionTLS12}
	if r.CA != "" {
		cfg.RootCAs, err = addToSystemCAs(r.CA)
		if err != nil {
			return nil, fmt.Errorf("ca: %w", err)
		}
	}

	if r.Certificate != "" {
		// Each connection reads the files again, so that a renewed certificate needs no restart.
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(r.Certificate, r.Key)
			if err != nil {
				return nil, fmt.Errorf("reading the client certificate %s: %w", r.Certificate, err)
			}
			return &pair, nil
		}

		if _, err := tls.LoadX509KeyPair(r.Certificate, r.Key); err != nil {
			return nil, fmt.Errorf("certificate: %w", err)
		}
	}

	return cfg, nil
}

func addToSystemCAs(path string) (*x509.CertPool, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool() // the machine has none
	}
	if !pool.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s has no certificate in PEM", path)
	}

	return pool, nil
}

func (r registrySettings) readPassword() (string, error) {
	if r.PasswordFile == "" {
		return r.Password, nil
	}

	text, err := os.ReadFile(r.PasswordFile)
	if err != nil {
		return "", err
	}

	password := strings.TrimRight(string(text), "\r\n")
	if password == "" {
		return "", fmt.Errorf("%s is empty", r.PasswordFile)
	}

	return password, nil
}

// pushedSettings are those of the cluster's own registry.
type pushedSettings struct {
	KeepUnused  string `json:"keepUnused"`
	MaxReplaced *int   `json:"maxReplaced"`
}

func (s *pushedSettings) check() error {
	_, err := s.registryConfig()
	return err
}

func (s *pushedSettings) registryConfig() (registry.Config, error) {
	var cfg registry.Config
	if s.KeepUnused != "forever" {
		keep, err := time.ParseDuration(cmp.Or(s.KeepUnused, "24h"))
		if err != nil || keep < time.Second {
			return cfg, fmt.Errorf("containers.pushed.keepUnused: is %.40q; must be a time from 1s, or forever",
				s.KeepUnused)
		}
		cfg.KeepUnused = keep
	}

	switch {
	case s.MaxReplaced == nil || *s.MaxReplaced == -1:
	case *s.MaxReplaced < 1:
		return cfg, fmt.Errorf("containers.pushed.maxReplaced: is %d; must be at least 1, or -1 for no limit",
			*s.MaxReplaced)
	default:
		cfg.MaxReplaced = *s.MaxReplaced
	}

	return cfg, nil
}
