package kube

import (
	"cmp"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// applyRuleFilters returns the first filter that is not supported, as a message, or "".
func (b *ruleBuilder) applyRuleFilters(route *gateway.Route, path string, filters []filterSpec) (unsupported string) {
	for i := range filters {
		switch f, path := &filters[i], indexPath(path+".filters", i); f.Type {
		case filterRequestHeaders:
			route.RequestHeaders = b.buildHeaderChanges(path+".requestHeaderModifier", f.RequestHeaderModifier)
		case filterResponseHeaders:
			route.ResponseHeaders = b.buildHeaderChanges(path+".responseHeaderModifier", f.ResponseHeaderModifier)
		case filterRewrite:
			route.Rewrite = f.URLRewrite.toRewrite()
		case filterRedirect:
			route.Redirect = f.RequestRedirect.toRedirect()
		case filterCORS:
			route.CORS = f.CORS.toCORS()
		case filterMirror:
			backend, share := b.buildBackend(&f.RequestMirror.BackendRef), f.RequestMirror.mirroredShare()
			if backend.Invalid == "" && share > 0 { // the gateway takes a share of 0 as all
				route.Mirrors = append(route.Mirrors, gateway.Mirror{Backend: backend, Share: share})
			}
		default:
			unsupported = cmp.Or(unsupported, b.refuseFilter(path, f))
		}
	}

	return unsupported
}

func (b *ruleBuilder) applyBackendFilters(backend *gateway.Backend, path string, filters []filterSpec) {
	for i := range filters {
		switch f, path := &filters[i], indexPath(path+".filters", i); f.Type {
		case filterRequestHeaders:
			backend.RequestHeaders = b.buildHeaderChanges(path+".requestHeaderModifier", f.RequestHeaderModifier)
		case filterResponseHeaders:
			backend.ResponseHeaders = b.buildHeaderChanges(path+".responseHeaderModifier", f.ResponseHeaderModifier)
		case filterRewrite:
			backend.Rewrite = f.URLRewrite.toRewrite()
		default:
			*backend = gateway.Backend{Invalid: b.refuseFilter(path, f), Weight: backend.Weight}
		}
	}
}

// refuseFilter notes for the status that a filter is not supported where it stands, and returns the message.
func (b *ruleBuilder) refuseFilter(path string, f *filterSpec) string {
	message := path + ": " + f.Type + " is not supported here"
	b.route.unsupported = append(b.route.unsupported, message)
	if f.Type == filterExtension {
		b.route.unresolved = cmp.Or(b.route.unresolved, problemf("InvalidKind", "%s: %s is not supported", path,
			f.ExtensionRef.qualifiedKind()))
	}
	return message
}

func (b *ruleBuilder) buildHeaderChanges(path string, m *headerModifier) *gateway.HeaderChanges {
	return &gateway.HeaderChanges{
		Set:    b.buildHeaderValues(path+".set", m.Set),
		Add:    b.buildHeaderValues(path+".add", m.Add),
		Remove: toStrings(m.Remove),
	}
}

func (b *ruleBuilder) buildHeaderValues(path string, headers []headerSpec) map[string]string {
	if len(headers) == 0 {
		return nil
	}

	values := make(map[string]string, len(headers))
	for i, h := range headers {
		if name := http.CanonicalHeaderKey(string(h.Name)); values[name] == "" {
			values[name] = string(h.Value)
		} else {
			b.warn(b.route.object, indexPath(path, i), "is not honoured: only the first entry for a header counts")
		}
	}

	return values
}

func (s *rewriteSpec) toRewrite() *gateway.Rewrite {
	rewrite := &gateway.Rewrite{Host: string(s.Hostname)}
	switch {
	case s.Path == nil:
	case s.Path.ReplaceFullPath != nil:
		rewrite.Path = string(*s.Path.ReplaceFullPath)
	default:
		rewrite.Prefix = string(*s.Path.ReplacePrefixMatch)
	}
	return rewrite
}

func (s *redirectSpec) toRedirect() *gateway.Redirect {
	change := s.toRewrite()
	return &gateway.Redirect{
		Status: int(*s.StatusCode),
		Scheme: string(s.Scheme),
		Port:   uint16(s.Port),
		Host:   change.Host,
		Path:   change.Path,
		Prefix: change.Prefix,
	}
}

func (s *corsSpec) toCORS() *gateway.CORS {
	return &gateway.CORS{
		Origins:       toStrings(s.AllowOrigins),
		Methods:       toStrings(s.AllowMethods),
		Headers:       toStrings(s.AllowHeaders),
		ExposeHeaders: toStrings(s.ExposeHeaders),
		Credentials:   s.AllowCredentials,
		MaxAge:        time.Duration(*s.MaxAge) * time.Second,
	}
}
