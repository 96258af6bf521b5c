package ingress

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// Off is the value of Config.HTTP or Config.HTTPS that turns the listener off. Config.PolicyNamespace takes it too.
const Off = "off"

// DefaultClass is the default of Options.ClassName.
const DefaultClass = "clusterparts"

// Config configures the addon. The zero value works. Give the same Config to all nodes that have the addon; only the
// addresses to listen on may differ.
type Config struct {
	// HTTP and HTTPS are the addresses on which routes and Ingresses are served: "ip:port", ":port" or [Off]. Defaults
	// ":80" and ":443". A host without a certificate is served with a self-signed certificate. The listener of a
	// Gateway can share these ports only if the listener has a hostname.
	HTTP, HTTPS string
	// Classes are the names of IngressClasses that are served without a manifest, in addition to Options.ClassName. If
	// an IngressClass with such a name is applied, its controller decides instead. Default, if nil: "nginx".
	Classes []string
	// ACME is the CA from which the cluster orders certificates. Default: certificates come only from Secrets.
	ACME *ACME
	// Service is the key, namespace/name, of a service without a selector. The gateways become the endpoints of the
	// service: each of its ports leads to its TargetPort on the nodes' addresses. A service of type LoadBalancer so
	// gives all gateways one address, which the statuses of routes then report. A gateway that shuts down leaves the
	// service, unless the gateway is the last one and has HoldPorts. Default: none.
	Service string
	// Grace is how long Node.Shutdown lets requests finish. Shutdown uses at most half of the time that its context
	// leaves. Default 10 s.
	Grace time.Duration
	// HoldPorts is how long the gateway's TCP ports stay open after the node has closed or its program has died, up to
	// an hour. Connections that arrive meanwhile wait, and the next Open of the node's directory serves them. A small
	// /bin/sh process holds each port; see [Remove]. With HoldPorts, Node.Shutdown first asks the clients to close
	// their keep-alive connections, for up to half of Grace. HoldPorts needs Linux 5.6 and the right to trace a process
	// of the same user; otherwise the log has a warning. Default 0: the ports close with the node.
	HoldPorts time.Duration

	// PolicyNamespace and PolicyLabels describe the pods for which the ingress rules of network policies take the
	// gateways. Only the servers' values count. With the namespace [Off], each gateway counts as its node: the gateway
	// then reaches all pods of its own node, and isolated pods of other nodes only by a rule for the node's address.
	// Defaults: [DefaultPolicyNamespace] and, if nil, the labels of ingress-nginx's controller, which are
	// app.kubernetes.io/name and app.kubernetes.io/instance: ingress-nginx, and app.kubernetes.io/component:
	// controller.
	PolicyNamespace string
	PolicyLabels    clusterparts.Labels

	// Workers selects the workers that run a gateway, by NodeInfo.Labels and their host name; the labels that a worker
	// gives itself do not count. A selected worker gets all routes, and the Secrets, ConfigMaps and services that the
	// routes name: so the worker has the private keys of the certificates. Only the servers' value selects, and all
	// servers need the addon. On a worker any value but nil makes the worker ask its server. Default: no workers.
	Workers *clusterparts.Selector
	// KeepSecrets makes a worker save the Secrets of its routes in the node's directory without encryption. Default: a
	// worker encrypts the Secrets with a key that is only in memory, and that survives the program for HoldPorts. After
	// a later start without a server, hosts get a self-signed certificate, and routes that need a Secret answer 500. A
	// server ignores KeepSecrets, and encrypts the Secrets with its own key.
	KeepSecrets bool

	// Boundary keeps namespaces from each other's hosts and services. The cluster records which namespace had a host
	// first, and frees the host 10 minutes after that namespace has stopped using it. Boundary.Owners overrides these
	// records. The gateways also leave out the hand-written endpoints of a service that are pods or services of other
	// namespaces, unless the service's namespace is trusted. Only the servers' value counts. Default: hosts are shared.
	Boundary kube.Boundary

	// Options control how objects are translated. Options.ClassName defaults to [DefaultClass]; that class also takes
	// the Ingresses that name no class. Options.IngressListeners replaces HTTP and HTTPS. Options.Advertise defaults to
	// the addresses of Service, or else to the addresses of all gateways. Options.Boundary must be nil.
	Options kube.Options
	// Gateway configures the limits, the trusted proxies and the access log. Gateway.Routes must be nil, and so must
	// Gateway.Listen with HoldPorts. Its Node, Zone, Network and Logger default to the node's. If Gateway.Network is
	// nil, Gateway.Dial defaults to cluster.Node.DialAsGateway. Its CookieKey defaults to a key that the cluster
	// generates and keeps in the store, unencrypted.
	Gateway gateway.Config
	// Opened is called with a node's gateway once the gateway serves, so that the application can call Addrs, Explain
	// and TakeUsage. The addon sets the gateway's routes and closes the gateway. Opened is called again if the node
	// opens another gateway, as a worker does that is selected anew. Opened must not block. Default: none.
	Opened func(*cluster.Node, *gateway.Gateway)
}

// LetsEncrypt is the ACME directory of the CA Let's Encrypt.
const LetsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

// ACME describes a CA that issues certificates by RFC 8555. Configuring a CA means accepting its terms of service.
//
// The CA checks each host with a plain HTTP request on port 80 (HTTP-01), which any gateway can answer. Wildcard
// certificates therefore cannot be ordered. A certificate is renewed after two thirds of its lifetime. A failed order
// is repeated after 2 minutes, with a delay that doubles up to 6 hours, or at once when the hosts change.
//
// A namespace gets certificates only for the hosts that the namespace owns and has a rule for. Apart from renewals, at
// most four certificates a week are ordered for the same hosts: the third an hour after the second, and the fourth a
// day after the third.
type ACME struct {
	// Directory is the https URL of the CA's directory, such as [LetsEncrypt]. Required.
	Directory string
	// Email is the address at which the CA may contact the operator. Default: none.
	Email string
	// KeyID and MACKey bind the ACME account to an account that the operator already has with the CA (external account
	// binding). Set both or neither. Default: no binding.
	KeyID  string
	MACKey []byte
	// Issuers are the names of the cert-manager issuers that this CA replaces. An Ingress or a Gateway asks for its
	// certificates by naming one of the issuers in the annotation cert-manager.io/cluster-issuer or
	// cert-manager.io/issuer, or with the annotation kubernetes.io/tls-acme: "true". Default: none.
	Issuers []string
	// Client sends the requests to the CA. Default: http.DefaultClient.
	Client *http.Client
}

// maxHoldPorts keeps a mistyped value from blocking the ports for days.
const maxHoldPorts = time.Hour

// Validate checks all fields but the contents of Options and Gateway, and touches nothing on the machine. The error
// joins a *clusterparts.FieldError for each invalid field.
func (c *Config) Validate() error {
	errs := validation.FieldErrors{Object: "ingress.Config"}
	errs.Check("HTTP", checkListenAddr(c.HTTP))
	errs.Check("HTTPS", checkListenAddr(c.HTTPS))
	if c.Options.IngressListeners != nil && (c.HTTP != "" || c.HTTPS != "") {
		errs.Add("Options.IngressListeners", "excludes HTTP and HTTPS")
	}

	errs.AddErrors("Boundary.", c.Boundary.Validate())
	if c.Options.Boundary != nil {
		errs.Add("Options.Boundary", "must be nil; set Boundary")
	}

	if c.Gateway.Routes != nil {
		errs.Add("Gateway.Routes", "must be nil; add routes through Options.ExtendSpec")
	}
	if c.Gateway.Listen != nil && c.HoldPorts != 0 {
		errs.Add("Gateway.Listen", "excludes HoldPorts")
	}

	if c.Grace < 0 {
		errs.Add("Grace", "must not be negative")
	}
	if c.HoldPorts < 0 || c.HoldPorts > maxHoldPorts {
		errs.Addf("HoldPorts", "is %v; must be between 0s and 1h", c.HoldPorts)
	}

	for i, class := range c.Classes {
		errs.Check(fmt.Sprintf("Classes[%d]", i), manifest.DNSSubdomain(class))
	}

	namespace, name, _ := strings.Cut(c.Service, "/")
	if c.Service != "" && (manifest.DNSLabel(namespace) != "" || manifest.DNSLabel(name) != "") {
		errs.Addf("Service", "is %q; must be namespace/name", c.Service)
	}

	c.checkPolicyPod(&errs)

	if a := c.ACME; a != nil {
		if u, err := url.Parse(a.Directory); err != nil || u.Scheme != "https" || u.Host == "" {
			errs.Addf("ACME.Directory", "is %q; must be an https URL", a.Directory)
		}
		if (a.KeyID == "") != (len(a.MACKey) == 0) {
			errs.Add("ACME.KeyID", "and MACKey must be given together")
		}
	}

	return errs.Err()
}

// checkListenAddr returns what is wrong with Config.HTTP or Config.HTTPS, or "".
func checkListenAddr(addr string) string {
	if addr == "" || addr == Off {
		return ""
	}

	host, port, splitErr := net.SplitHostPort(addr)
	_, portErr := strconv.ParseUint(port, 10, 16)
	_, hostErr := netip.ParseAddr(host)
	if splitErr != nil || portErr != nil || host != "" && hostErr != nil {
		return fmt.Sprintf(`is %.80q; must be "ip:port", ":port" or "off"`, addr)
	}

	return ""
}

// complete validates the Config, and fills in the defaults.
func (c *Config) complete(n *cluster.Node) error {
	if err := c.Validate(); err != nil {
		return err
	}

	node := n.Config()
	c.Grace = cmp.Or(c.Grace, 10*time.Second)
	c.Options.ClassName = cmp.Or(c.Options.ClassName, DefaultClass)

	c.Options.ControllerName = cmp.Or(c.Options.ControllerName, kube.DefaultControllerName)
	if c.Classes == nil {
		c.Classes = []string{"nginx"}
	}

	g := &c.Gateway
	g.Node = cmp.Or(g.Node, node.Name)
	g.Zone = cmp.Or(g.Zone, node.Labels[clusterparts.LabelZone])

	g.Logger = cmp.Or(g.Logger, node.Logger)
	if g.Network == nil && g.Dial == nil {
		g.Dial = n.DialAsGateway
	}
	if g.Network == nil {
		g.Network = node.PodNetwork.Network
	}

	if c.Options.IngressListeners != nil {
		return nil
	}

	return c.addListeners()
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
				return fmt.Errorf("ingress: making the certificate for unknown hosts: %w", err)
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

// tryOut finds what is wrong with the rest of a complete Config, while Open can still say so.
func (c *Config) tryOut() error {
	g, err := gateway.Open(c.Gateway)
	if err != nil {
		return err
	}
	defer g.Close()

	_, err = kube.NewController(kube.Config{Gateway: g, Options: c.Options})
	return err
}

// controllerOptions leaves the addresses in statuses to the leader.
func (c *Config) controllerOptions() kube.Options {
	options := c.Options
	if len(options.Advertise) == 0 {
		options.Advertise = []string{anyGateway}
	}
	return options
}
