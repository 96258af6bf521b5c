package ingress

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// Off is the address of a listener that is not wanted.
const Off = "off"

// DefaultClass is the default of Options.ClassName.
const DefaultClass = "clusterparts"

// Config configures the addon. The zero value works. Give all nodes that have it the same, except for the addresses to
// listen on.
type Config struct {
	// HTTP and HTTPS are where routes and Ingresses are served: "ip:port", ":port" or [Off]. Defaults ":80" and ":443".
	// A host without a certificate gets a self-signed one. A Gateway's listener can share these ports only if it has a
	// hostname.
	HTTP, HTTPS string
	// Classes are IngressClasses, besides Options.ClassName, that are served without a manifest; a manifest of that
	// name decides for itself. Default, if nil: "nginx".
	Classes []string
	// ACME orders certificates. Default: they come only from Secrets.
	ACME *ACME
	// Service is the key of a service without a selector, whose endpoints the gateways then are. Each of its ports
	// leads to its TargetPort on the nodes' addresses. With the type LoadBalancer it gives them one address, which the
	// statuses then name. Default: none.
	Service string
	// Grace is how long Node.Shutdown lets requests finish, and at most half of the time that it has. Default 10 s.
	Grace time.Duration

	// Options say how objects are read. ClassName defaults to [DefaultClass], which also takes the Ingresses that name
	// no class. IngressListeners take the place of HTTP and HTTPS. Advertise defaults to the addresses of Service, or
	// else of all gateways.
	Options kube.Options
	// Gateway has the limits, the trusted proxies and the access log. Routes must be nil. Node, Zone, Network and
	// Logger default to the node's, and CookieKey to one that the cluster makes and keeps in the store, unencrypted.
	Gateway gateway.Config
	// Opened gets a node's gateway once that serves, for Addrs, Explain and TakeUsage. The addon sets its routes and
	// closes it. It must not block. Default: none.
	Opened func(*cluster.Node, *gateway.Gateway)
}

// LetsEncrypt is the directory of the authority of that name.
const LetsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

// ACME is an authority that issues certificates by RFC 8555. To name it is to accept its terms of service. It checks
// each host by a plain request on port 80 (HTTP-01), which any gateway answers, so there are no wildcards. A
// certificate is renewed after two thirds of its life. After a failure the next order comes in 2 minutes, doubling up
// to 6 hours, or at once when the hosts change.
type ACME struct {
	// Directory is an https URL, such as [LetsEncrypt]. Required.
	Directory string
	// Email is where the authority may write to. Default: nowhere.
	Email string
	// KeyID and MACKey bind the account to one that the authority has given out. Default: none.
	KeyID  string
	MACKey []byte
	// Issuers are the names of cert-manager's issuers that this authority stands in for. An Ingress or a Gateway asks
	// for its certificates by naming one in cert-manager.io/cluster-issuer or cert-manager.io/issuer, or by
	// kubernetes.io/tls-acme: "true". Default: none.
	Issuers []string
	// Client speaks to the authority. Default: http.DefaultClient.
	Client *http.Client
}

// complete fills in the defaults, and checks what the gateway and its controller do not.
func (c *Config) complete(node cluster.Config) error {
	errs := validation.FieldErrors{Object: "ingress.Config"}
	c.Grace, c.Options.ClassName = cmp.Or(c.Grace, 10*time.Second), cmp.Or(c.Options.ClassName, DefaultClass)

	c.Options.ControllerName = cmp.Or(c.Options.ControllerName, kube.DefaultControllerName)
	if c.Classes == nil {
		c.Classes = []string{"nginx"}
	}

	g := &c.Gateway
	g.Node, g.Zone, g.Logger =
		cmp.Or(g.Node, node.Name), cmp.Or(g.Zone, node.Labels[clusterparts.LabelZone]), cmp.Or(g.Logger, node.Logger)
	if g.Network == nil {
		g.Network = node.PodNetwork.Network
	}
	if g.Routes != nil {
		errs.Add("Gateway.Routes", "must be nil; add routes through Options.ExtendSpec")
	}

	if c.Grace < 0 {
		errs.Add("Grace", "must not be negative")
	}

	for i, class := range c.Classes {
		errs.Check(fmt.Sprintf("Classes[%d]", i), manifest.DNSSubdomain(class))
	}

	namespace, name, _ := strings.Cut(c.Service, "/")
	if c.Service != "" && cmp.Or(manifest.DNSLabel(namespace), manifest.DNSLabel(name)) != "" {
		errs.Addf("Service", "is %q; must be namespace/name", c.Service)
	}

	if a := c.ACME; a != nil {
		if u, err := url.Parse(a.Directory); err != nil || u.Scheme != "https" || u.Host == "" {
			errs.Addf("ACME.Directory", "is %q; must be an https URL", a.Directory)
		}
		if (a.KeyID == "") != (len(a.MACKey) == 0) {
			errs.Add("ACME.KeyID", "and MACKey must be given together")
		}
	}

	if c.Options.IngressListeners != nil {
		if c.HTTP != "" || c.HTTPS != "" {
			errs.Add("Options.IngressListeners", "excludes HTTP and HTTPS")
		}
		return errs.Err()
	}

	return errors.Join(errs.Err(), c.addListeners())
}

func (c *Config) addListeners() error {
	var listeners []gateway.Listener
	if c.HTTP != Off {
		listeners = append(listeners, gateway.Listener{Name: "http", Addr: cmp.Or(c.HTTP, ":80")})
	}

	if c.HTTPS != Off {
		secure := &gateway.ServerTLS{}
		if c.Gateway.GetCertificate == nil || !c.Options.CertificatesOnDemand {
			fallback, err := newSelfSigned()
			if err != nil {
				return err
			}
			secure.Certificates = []tls.Certificate{fallback}
		}
		listeners = append(listeners, gateway.Listener{Name: "https", Addr: cmp.Or(c.HTTPS, ":443"), TLS: secure})
	}

	c.Options.IngressListeners = listeners
	return nil
}

// newSelfSigned returns the certificate for unknown hosts, which would otherwise learn the names in another's.
func newSelfSigned() (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}

	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "no certificate for this host"}, DNSNames: []string{"ingress.invalid"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(10, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// tryOut finds what is wrong with the rest of a complete Config, and the ports that cannot be bound, while Open can
// still say so.
func (c *Config) tryOut() error {
	g, err := gateway.Open(c.Gateway)
	if err != nil {
		return err
	}
	defer g.Close()

	if _, err := kube.NewController(kube.Config{Gateway: g, Options: c.Options}); err != nil {
		return err
	}

	var addrs []string
	for _, l := range c.Options.IngressListeners {
		if l.Addr == "" || slices.Contains(addrs, l.Addr) {
			continue
		}
		addrs = append(addrs, l.Addr)
		socket, err := c.Gateway.Network.Listen(context.Background(), "tcp", l.Addr)
		if err != nil {
			return fmt.Errorf("ingress: listening, as Config.HTTP and HTTPS say: %w", err)
		}
		defer socket.Close()
	}

	return nil
}
