package kube

import (
	"crypto/tls"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// collectIngressCertificates returns once each certificate that may serve any host, and by host those that are bound
// to it.
func (t *translator) collectIngressCertificates(
	ingresses []*ingress,
) (all []tls.Certificate, byHost map[string][]tls.Certificate) {
	collected, byHost := map[objectID]bool{}, map[string][]tls.Certificate{}
	var owned []ingressCertificate
	hasHTTPS := slices.ContainsFunc(t.options.IngressListeners, func(l gateway.Listener) bool { return l.TLS != nil })
	for _, in := range ingresses {
		if in.err != nil {
			continue
		}

		for i, entry := range in.spec.TLS {
			path, secret := indexPath("spec.tls", i), objectID{kindSecret, in.namespace, entry.SecretName}
			if !hasHTTPS {
				t.warn(in.object, path, "is not honoured: there is no HTTPS listener for Ingresses")
				continue
			}

			if entry.SecretName == "" {
				continue // it asks for the default certificate
			}

			pair, err := t.findKeyPair(secret)
			if err != nil {
				if !in.isPassthrough { // charts name a Secret that only the backend has
					t.warn(in.object, path+".secretName", "%v", err)
				}
				continue
			}

			hosts := toStrings(entry.Hosts)
			if hosts == nil {
				hosts = in.spec.NamedHosts()
			}

			for j, host := range hosts {
				switch {
				case !t.hosts.mayCertify(in.namespace, host):
					t.warn(in.object, path, "is not honoured: %s", t.hosts.describeOwner(host))
				case slices.Contains(pair.Leaf.DNSNames, host) || pair.Leaf.VerifyHostname(host) == nil:
					byHost[host] = append(byHost[host], pair)
				case len(entry.Hosts) > 0:
					t.warn(in.object, indexPath(path+".hosts", j),
						"is not among the names in the certificate")
				}
			}

			if collected[secret] {
				continue
			}

			collected[secret], owned = true, append(owned, ingressCertificate{pair, in.namespace})
			if !t.hosts.isEnforced() || t.hosts.trusts(in.namespace) {
				all = append(all, pair)
			}
		}
	}

	t.hosts.bindSpareCertificates(owned, byHost)
	return all, byHost
}

// addIngressListeners returns those that are served, and their addresses.
func (t *translator) addIngressListeners(ingresses []*ingress) (served []gateway.Listener, addresses []netip.Addr) {
	certificates, byHost := t.collectIngressCertificates(ingresses)
	t.ingressListeners = map[string]bool{}
	for i, l := range t.options.IngressListeners {
		t.ingressListeners[l.Name] = true
		address := t.claimIngressPort(l, routespec.Hostname(strings.ToLower(l.Host)))
		if l.TLS != nil {
			l.TLS = new(*l.TLS)
			l.TLS.Certificates = slices.Concat(l.TLS.Certificates, certificates)
			if own := l.TLS.HostCertificates; len(byHost) > 0 {
				l.TLS.HostCertificates = maps.Clone(byHost)
				maps.Copy(l.TLS.HostCertificates, own)
			}

			t.httpsListeners = append(t.httpsListeners, l)
			if !t.hasCertificates(l) {
				continue
			}
		}

		if err := t.listenErrors[l.Name]; err != nil {
			warning := clusterparts.FieldError{
				Object: "kube.Options",
				Path:   indexPath("IngressListeners", i),
				Reason: err.Error(),
			}
			t.result.Warnings = append(t.result.Warnings, warning)
			continue
		}

		served, addresses = append(served, l), append(addresses, address)
		t.result.Spec.Listeners = append(t.result.Spec.Listeners, l)
	}

	return served, addresses
}

func (t *translator) hasCertificates(l gateway.Listener) bool {
	return len(l.TLS.Certificates)+len(l.TLS.HostCertificates) > 0 || t.options.CertificatesOnDemand
}

// addHostListeners gives a host that asks for client certificates, or that is passed through, a listener of its own
// beside each one for HTTPS. The gateway then takes its requests only on connections that were made for it.
func (t *translator) addHostListeners(h *virtualHost) {
	var a *annotationSet
	var annotation string
	switch {
	case h.clients != nil && h.clients.authorities != nil:
		a, annotation = h.clients.source, "auth-tls-secret"
	case h.passthrough != nil:
		a, annotation = h.passthrough.ingress.annotations, "ssl-passthrough"
	default:
		return
	}

	refuse := func(reason string) {
		r := a.refuseKey(a.values[annotation].key, reason)
		h.passthrough = nil
		if r.isHostWide {
			h.refusals = append(h.refusals, r)
		}
	}

	if h.name == "" {
		refuse("needs a host in each rule")
		return
	}

	if len(t.httpsListeners) == 0 {
		refuse("needs an HTTPS listener for Ingresses")
		return
	}

	for _, l := range t.httpsListeners {
		own := routespec.Hostname(strings.ToLower(l.Host))
		isInTheWay := func(name string) bool {
			return coversHost(own, routespec.Hostname(name)) || coversHost(routespec.Hostname(name), own)
		}
		if (own != "" || len(l.TLS.ClientCAs) > 0) && slices.ContainsFunc(h.names(), isInTheWay) {
			refuse("cannot be combined with the Host or ClientCAs of listener " + l.Name)
			return
		}
	}

	for _, base := range t.httpsListeners {
		for _, name := range h.names() {
			if err := t.addHostListener(h, base, name); err != nil {
				t.warn(a.object, "metadata.annotations."+a.values[annotation].key, "is not served: %v", err)
			}
		}
	}
}

// addHostListener adds a copy of the listener base for one name of a host. It returns why the copy cannot listen.
func (t *translator) addHostListener(h *virtualHost, base gateway.Listener, name string) error {
	l := base
	l.Name = base.Name + "@" + name
	l.Host = name
	if base.Host != "" || t.ingressListeners[l.Name] {
		return nil
	}

	t.ingressListeners[l.Name] = true
	t.claimIngressPort(l, routespec.Hostname(name))
	if err := t.listenErrors[l.Name]; err != nil {
		return err
	}

	switch {
	case h.passthrough != nil:
		l.Protocol = gateway.TLS
		l.TLS = nil
	case t.hasCertificates(l):
		l.TLS = new(*l.TLS)
		l.TLS.ClientCAs = h.clients.authorities
		l.TLS.ClientOptional = true // the routes refuse, with a status
	default:
		return nil
	}

	h.ownListeners = append(h.ownListeners, l.Name)
	t.result.Spec.Listeners = append(t.result.Spec.Listeners, l)
	return nil
}

// listenersOf returns the names of the listeners for the routes of a host.
func (hosts *virtualHosts) listenersOf(h *virtualHost) (names []string) {
	hasOwn := len(h.ownListeners) > 0
	for _, l := range hosts.listeners {
		if l.TLS == nil || !hasOwn {
			names = append(names, l.Name)
		}
	}

	if hasOwn && h.passthrough == nil {
		names = append(names, h.ownListeners...)
	}

	for _, other := range hosts.wildcardsWithClients {
		// Such a listener gets the connections for more hosts than its Ingresses take.
		if !hasOwn && other != h {
			names = append(names, other.ownListeners...)
		}
	}

	return names
}
