package kube

import (
	"crypto/tls"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// clone accepts nil.
func (b *Boundary) clone() *Boundary {
	if b == nil {
		return nil
	}

	c := *b
	c.TrustedNamespaces, c.SharedServices = slices.Clone(b.TrustedNamespaces), slices.Clone(b.SharedServices)
	c.Owners = maps.Clone(b.Owners)
	for host, owners := range c.Owners {
		c.Owners[host] = slices.Clone(owners)
	}

	return &c
}

// cloneServerTLS accepts nil.
func cloneServerTLS(s *gateway.ServerTLS) *gateway.ServerTLS {
	if s == nil {
		return nil
	}

	c := *s
	c.Certificates, c.ClientCAs = cloneCertificates(s.Certificates), slices.Clone(s.ClientCAs)
	c.HostCertificates = maps.Clone(s.HostCertificates)
	for host, list := range c.HostCertificates {
		c.HostCertificates[host] = cloneCertificates(list)
	}

	return &c
}

func cloneCertificates(list []tls.Certificate) []tls.Certificate {
	list = slices.Clone(list)
	for i := range list {
		list[i] = certs.Clone(list[i])
	}
	return list
}
