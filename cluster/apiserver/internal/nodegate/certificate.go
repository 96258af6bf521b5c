package nodegate

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/certs"
)

// certificateTTL is short, since a certificate cannot be revoked, and since the address of a worker may become that of
// a server.
const certificateTTL = time.Hour

// signCertificate returns a certificate that is good only for serving, followed by the CA's.
func (g *Gate) signCertificate(ctx context.Context, node *state.NodeInfo, publicKey []byte) ([]byte, error) {
	key, err := x509.ParsePKIXPublicKey(publicKey)
	if _, isECDSA := key.(*ecdsa.PublicKey); err != nil || !isECDSA {
		return nil, apierrors.NewBadRequest("the key must be for ECDSA")
	}

	hosts, err := g.chooseHosts(ctx, node)
	if err != nil {
		return nil, fmt.Errorf("listing the servers: %w", err)
	}

	a, err := g.Keys.Current(ctx)
	if err != nil {
		return nil, fmt.Errorf("reading the API's CA: %w", err)
	}

	template := x509.Certificate{
		Subject:     pkix.Name{CommonName: "system:node:" + node.Name, Organization: []string{"system:nodes"}},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	certs.AddHosts(&template, hosts...)

	certificate, err := a.Sign(template, key, certificateTTL)
	if err != nil {
		return nil, fmt.Errorf("signing the node's certificate: %w", err)
	}

	return slices.Concat(certificate, a.PEM), nil
}

// chooseHosts returns the node's name and addresses. A worker states those itself, and all clients trust this CA for
// the API. So a worker gets no host by which it could pass for a server, or for a service.
func (g *Gate) chooseHosts(ctx context.Context, node *state.NodeInfo) ([]string, error) {
	var hosts []string
	if _, err := netip.ParseAddr(node.Name); err != nil { // as a name, a service's address would pass unchecked
		hosts = append(hosts, node.Name)
	}
	for _, addr := range node.Status.Addrs {
		hosts = append(hosts, addr.String())
	}

	if !node.Status.Worker {
		return hosts, nil
	}

	reserved, err := g.ServerHosts(ctx)
	if err != nil {
		return nil, err
	}

	return removeReserved(hosts, slices.Concat(reserved, g.APIHosts(ctx))), nil
}

func removeReserved(hosts, reserved []string) []string {
	normalize := func(host string) string {
		if addr, err := netip.ParseAddr(host); err == nil {
			return addr.Unmap().WithZone("").String()
		}
		return strings.ToLower(host)
	}

	isReserved := map[string]bool{}
	for _, host := range reserved {
		isReserved[normalize(host)] = true
	}

	return slices.DeleteFunc(hosts, func(host string) bool {
		return isReserved[normalize(host)] || strings.Contains(normalize(host)+".", ".svc.")
	})
}
