package kube

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// errorSettings is what custom-http-errors and default-backend say.
type errorSettings struct {
	statuses     []int
	service      *gateway.Backend // nil: none
	keepBackends bool

	// isFallback: service also stands in for a Service without endpoints. As in ingress-nginx, only an Ingress's own
	// annotation asks for that; the operator's default would turn every outage into its 404.
	isFallback bool
}

func (a *annotationSet) readErrorSettings(hasOwnBackend bool) errorSettings {
	settings := errorSettings{
		service:      a.readDefaultBackend(),
		keepBackends: a.flag("disable-proxy-intercept-errors", false),
	}
	settings.isFallback = hasOwnBackend && settings.service != nil
	for _, text := range a.list("custom-http-errors") {
		if status, _ := strconv.Atoi(text); status >= 400 && status <= 599 {
			settings.statuses = append(settings.statuses, status)
		} else {
			path := "metadata.annotations." + a.values["custom-http-errors"].key
			a.translator.warn(a.object, path, "%q is left out: it must be a status from 400 to 599", text)
		}
	}

	return settings
}

// readDefaultBackend returns the first port of the Service, or nil. Only the operator may name one in another
// namespace.
func (a *annotationSet) readDefaultBackend() *gateway.Backend {
	const annotation = "default-backend"
	t, text := a.translator, a.text(annotation)
	if text == "" {
		return nil
	}

	id := objectID{kindService, a.object.namespace, text}
	namespace, name, isQualified := strings.Cut(text, "/")
	if isQualified && text == t.options.DefaultAnnotations[annotation] {
		id.namespace, id.name = namespace, name
	}

	port := uint16(0)
	if s := t.serviceFor(a.object, id); s != nil && len(s.Ports) > 0 {
		port = s.Ports[0].Port
	}

	backend, p := t.newIngressBuilder(a.object, false).resolveService(id, port, "")
	if p != nil {
		backend.Invalid = p.message
	}

	if backend.Invalid != "" {
		a.reject(annotation, "%s", backend.Invalid)
		return nil
	}

	return &backend
}

// buildErrorPages returns nil without custom-http-errors.
func (l *location) buildErrorPages() *gateway.ErrorPages {
	in := l.ingress
	if len(in.errors.statuses) == 0 {
		return nil
	}

	pages := &gateway.ErrorPages{Statuses: in.errors.statuses, KeepBackends: in.errors.keepBackends}
	if in.errors.service != nil && in.err == nil {
		headers := gateway.TemplateHeaders{
			"X-Namespace":    gateway.Template(in.namespace),
			"X-Ingress-Name": gateway.Template(in.name),
			"X-Service-Name": "",
			"X-Service-Port": "",
		}
		if s := l.backend.Service; s != nil {
			headers["X-Service-Name"] = gateway.Template(s.Name)
			headers["X-Service-Port"] = gateway.Template(cmp.Or(s.Port.Name, strconv.Itoa(int(s.Port.Number))))
		}

		pages.Backend = new(*in.errors.service)
		pages.Backend.Rewrite = &gateway.Rewrite{Headers: &headers}
	}

	return pages
}
