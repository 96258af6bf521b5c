package kube

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// These methods take the name of an annotation of ingress-nginx without its prefix. After a value that cannot be used
// they return what they would without the annotation.

func (a *annotationSet) text(name string) string { return a.values[name].value }

// reject refuses the routes if the annotation is a guard, and else warns.
func (a *annotationSet) reject(name, format string, args ...any) {
	key, reason := a.values[name].key, fmt.Sprintf(format, args...)
	if annotationRows()[name].treatment == guard {
		a.refuseKey(key, reason)
	} else {
		a.translator.warn(a.object, "metadata.annotations."+key, "is not honoured: %s", reason)
	}
}

// isServable asks the gateway about what has been made of an annotation.
func (a *annotationSet) isServable(name string, route gateway.Route) bool {
	reason := checkServable(route)
	if reason != "" {
		a.reject(name, "%s", reason)
	}
	return reason == ""
}

func (a *annotationSet) flag(name string, byDefault bool) bool {
	if a.text(name) == "" {
		return byDefault
	}
	value, err := strconv.ParseBool(a.text(name))
	if err != nil {
		a.reject(name, `must be "true" or "false"`)
		return byDefault
	}
	return value
}

// choice returns one of the values, in their case. The first is the default.
func (a *annotationSet) choice(name string, values ...string) string {
	i := slices.IndexFunc(values, func(v string) bool { return strings.EqualFold(v, a.text(name)) })
	if i < 0 && a.text(name) != "" {
		a.reject(name, "must be one of %s", strings.TrimPrefix(strings.Join(values, ", "), ", "))
	}
	return values[max(0, i)]
}

// exactChoice is choice where ingress-nginx takes a value in another case for the default, which is the strictest.
func (a *annotationSet) exactChoice(name string, values ...string) string {
	if value := a.choice(name, values...); value == a.text(name) {
		return value
	}
	return values[0]
}

func (a *annotationSet) number(name string, byDefault int) int {
	if a.text(name) == "" {
		return byDefault
	}
	n, err := strconv.ParseUint(a.text(name), 10, 31)
	if err != nil {
		a.reject(name, "must be a whole number, without a unit")
		return byDefault
	}
	return int(n)
}

func (a *annotationSet) seconds(name string) time.Duration {
	return time.Duration(a.number(name, 0)) * time.Second
}

// size returns bytes.
func (a *annotationSet) size(name string) int64 {
	text := strings.ToLower(a.text(name))
	if text == "" {
		return 0
	}

	shift := 10 * (1 + strings.IndexByte("kmg", text[len(text)-1]))
	n, err := strconv.ParseUint(text[:len(text)-min(1, shift)], 10, 63)
	if err != nil || n > math.MaxInt64>>shift {
		a.reject(name, "must be a size such as 8m")
		return 0
	}

	return int64(n << shift)
}

func (a *annotationSet) list(name string) []string { return splitList(a.text(name)) }

func splitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r <= ' ' })
}

// ranges reads the first of two names for the same thing that is set.
func (a *annotationSet) ranges(names ...string) (ranges []netip.Prefix) {
	for _, name := range names {
		for _, text := range a.list(name) {
			p, err := netip.ParsePrefix(text)
			if addr, addrErr := netip.ParseAddr(text); addrErr == nil {
				p, err = addr.Prefix(addr.BitLen())
			}
			if err != nil {
				a.reject(name, "%q is neither an address nor a range", text)
				return nil
			}
			ranges = append(ranges, p)
		}

		if len(ranges) > 0 {
			break
		} else if a.text(name) != "" {
			a.reject(name, "has no range")
		}
	}

	return ranges
}

// expand replaces the variables that only ingress-nginx has, and those in known, whose values hold for all requests.
func (a *annotationSet) expand(text string, known map[string]string) string {
	return os.Expand(text, func(name string) string {
		if value, has := known[name]; has {
			return value
		}

		switch name {
		case "namespace":
			return a.object.namespace
		case "ingress_name":
			return a.object.name
		case "best_http_host":
			name = "http_host"
		case "server_name":
			name = "host"
		case "pass_access_scheme":
			name = "scheme"
		case "req_id":
			name = "request_id"
		case "query_string":
			name = "args"
		case "binary_remote_addr", "the_real_ip":
			name = "remote_addr"
		}

		return "${" + name + "}"
	})
}

func (a *annotationSet) template(name string) gateway.Template {
	return gateway.Template(a.expand(a.text(name), nil))
}

// material returns the Secret or ConfigMap that a value names. As in ingress-nginx, it must be in the object's own
// namespace.
func (a *annotationSet) material(kind, reference string) (*keyMaterial, error) {
	id := objectID{kind, a.object.namespace, reference}
	if namespace, name, isQualified := strings.Cut(reference, "/"); isQualified {
		id.namespace, id.name = namespace, name
	}

	if id.namespace != a.object.namespace {
		return nil, fmt.Errorf("%v is in another namespace", id)
	}

	material, found := a.translator.validBody(id).(*keyMaterial)
	if !found {
		return nil, fmt.Errorf("%v does not exist", id)
	}

	return material, nil
}

// entries returns the data of the ConfigMap that an annotation names.
func (a *annotationSet) entries(name string) map[string]string {
	if a.text(name) == "" {
		return nil
	}

	material, err := a.material(kindConfigMap, a.text(name))
	if err != nil {
		a.reject(name, "%v", err)
		return nil
	}

	entries := make(map[string]string, len(material.data))
	for key, value := range material.data {
		entries[key] = strings.TrimSpace(string(value))
	}

	return entries
}

// backendOfURL returns a backend with a Rewrite that asks for a URL. ruleHost stands for $host in the URL's host: the
// request's own would let a client choose whom the gateway calls.
func (a *annotationSet) backendOfURL(url, ruleHost string) (backend gateway.Backend, err error) {
	scheme, rest, _ := strings.Cut(a.expand(url, nil), "://")
	if scheme != "http" && scheme != "https" {
		return backend, errors.New("must begin with http:// or https://")
	}

	end := strings.IndexAny(strings.Replace(rest, "${request_uri}", "/", 1)+"/", "/?")
	authority := strings.ToLower(a.expand(rest[:end], map[string]string{"host": ruleHost, "http_host": ruleHost}))

	host, portText, err := net.SplitHostPort(authority)
	if err != nil {
		host, portText = strings.Trim(authority, "[]"), map[string]string{"http": "80", "https": "443"}[scheme]
	}

	host = strings.TrimSuffix(host, ".")
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || port == 0 || host == "" || host[0] == '*' ||
		routespec.CheckNotIP(host) == "" && routespec.CheckHostname(host) != "" {
		return backend, errors.New("must have a host and port that are the same for all requests")
	}

	backend, err = a.translator.backendOfHost(a.object, url, host, uint16(port))
	if err != nil {
		return backend, err
	}
	if scheme == "https" && backend.TLS == nil {
		// A Service rarely has a public certificate, and ingress-nginx verifies none.
		backend.TLS = &gateway.BackendTLS{ServerName: host, InsecureSkipVerify: backend.Service != ""}
	}

	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}

	target := rest[end:]
	if !strings.HasPrefix(target, "${request_uri}") {
		target = "/" + strings.TrimPrefix(target, "/")
	}

	backend.Rewrite = &gateway.Rewrite{Host: host, Target: gateway.Template(target)}
	return backend, nil
}

// backendOfHost takes name.namespace.svc, with or without the cluster's domain, for a Service. The host comes from url.
func (t *translator) backendOfHost(o *object, url, host string, port uint16) (gateway.Backend, error) {
	if labels := strings.SplitN(host, ".", 4); len(labels) >= 3 && labels[2] == "svc" {
		id := objectID{kindService, labels[1], labels[0]}
		isSurelyService, mayCall := len(labels) == 3 || labels[3] == "cluster.local", t.mayCallService(o, url, id)
		if isSurelyService && !mayCall { // the same words whether or not it exists
			return gateway.Backend{}, fmt.Errorf("%v is in another namespace, and has no annotation %s that lists %s",
				id, AnnotationShareService, o.namespace)
		}

		if mayCall && (t.serviceFor(o, id) != nil || isSurelyService) {
			backend, p := t.newIngressBuilder(o, false).resolveService(id, port, "")
			if p != nil {
				return backend, errors.New(p.message)
			}
			return backend, nil
		}
	}

	if !t.mayCall(host) {
		return gateway.Backend{},
			fmt.Errorf("%s is not a Service, nor among the external hosts that the operator allows", host)
	}

	return gateway.Backend{Addrs: []string{net.JoinHostPort(host, strconv.Itoa(int(port)))}}, nil
}
