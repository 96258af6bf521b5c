package main

import (
	"errors"
	"net/netip"

	"github.com/clusterparts/clusterparts/examples/sandbox/api"
)

// settings is the section "custom" of /etc/sandbox.yaml.
type settings struct {
	Listen netip.AddrPort `json:"listen"`
	// Certificate and Key are the paths of the PEM files for TLS.
	Certificate string `json:"certificate"`
	Key         string `json:"key"`

	api.Ports
	// Closed are the networks that no allow list opens, besides the cluster's own.
	Closed []netip.Prefix `json:"closed"`
}

func defaultSettings() *settings {
	return &settings{
		Listen: netip.MustParseAddrPort("127.0.0.1:8000"),
		Ports:  api.Ports{Domain: "sandbox.localhost"},
		Closed: api.PrivateNetworks(),
	}
}

func (s *settings) Validate() error {
	switch {
	case !s.Listen.IsValid():
		return errors.New("listen: must be an address and a port, such as 0.0.0.0:8443")
	case (s.Certificate == "") != (s.Key == ""):
		return errors.New("certificate: needs key, and key needs certificate")
	case s.Certificate == "" && !s.Listen.Addr().IsLoopback():
		return errors.New("listen: must be a loopback address without a certificate, since each request has a key")
	}

	return errors.Join(s.Ports.Validate(), api.ValidateClosed(s.Closed))
}
