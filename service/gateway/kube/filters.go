package kube

import (
	"cmp"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// applyRuleFilters returns the first filter that is not supported, as a message, or "".
func (b *ruleBuilder) applyRuleFilters(
	route *gateway.Route, path string, filters []routespec.Filter,
) (unsupported string) {
	for i := range filters {
		switch f, path := &filters[i], indexPath(path+".filters", i); f.Type {
		case routespec.FilterRequestHeaders:
			route.RequestHeaders = b.buildHeaderChanges(path+".requestHeaderModifier", f.RequestHeaderModifier)
		case routespec.FilterResponseHeaders:
			route.ResponseHeaders = b.buildHeaderChanges(path+".responseHeaderModifier", f.ResponseHeaderModifier)
		case routespec.FilterRewrite:
			route.Rewrite = toRewrite(f.URLRewrite)
		case routespec.FilterRedirect:
			route.Redirect = toRedirect(f.RequestRedirect)
		case routespec.FilterCORS:
			route.CORS = toCORS(f.CORS)
		case routespec.FilterMirror:
			backend, share := b.buildBackend(&f.RequestMirror.BackendRef), f.RequestMirror.MirroredShare()
			if backend.Invalid == "" && share > 0 { // the gateway takes a share of 0 as all
				route.Mirrors = append(route.Mirrors, gateway.Mirror{Backend: backend, Share: share})
			}
		default:
			unsupported = cmp.Or(unsupported, b.refuseFilter(path, f))
		}
	}

	return unsupported
}

func (b *ruleBuilder) applyBackendFilters(backend *gateway.Backend, path string, filters []routespec.Filter) {
	for i := range filters {
		switch f, path := &filters[i], indexPath(path+".filters", i); f.Type {
		case routespec.FilterRequestHeaders:
			backend.RequestHeaders = b.buildHeaderChanges(path+".requestHeaderModifier", f.RequestHeaderModifier)
		case routespec.FilterResponseHeaders:
			backend.ResponseHeaders = b.buildHeaderChanges(path+".responseHeaderModifier", f.ResponseHeaderModifier)
		case routespec.FilterRewrite:
			backend.Rewrite = toRewrite(f.URLRewrite)
		default:
			*backend = gateway.Backend{Invalid: b.refuseFilter(path, f), Weight: backend.Weight}
		}
	}
}

// refuseFilter notes for the status that a filter is not supported where it stands, and returns the message.
func (b *ruleBuilder) refuseFilter(path string, f *routespec.Filter) string {
	message := path + ": " + f.Type + " is not supported here"
	b.route.unsupported = append(b.route.unsupported, message)
	if f.Type == routespec.FilterExtension {
		b.route.unresolved = cmp.Or(b.route.unresolved, problemf("InvalidKind", "%s: %s is not supported", path,
			f.ExtensionRef.QualifiedKind()))
	}
	return message
}

func (b *ruleBuilder) buildHeaderChanges(path string, m *routespec.HeaderModifier) *gateway.HeaderChanges {
	return &gateway.HeaderChanges{
		Set:    b.buildHeaderValues(path+".set", m.Set),
		Add:    b.buildHeaderValues(path+".add", m.Add),
		Remove: toStrings(m.Remove),
	}
}

func (b *ruleBuilder) buildHeaderValues(path string, headers []routespec.Header) map[string]string {
	if len(headers) == 0 {
		return nil
	}

	values := make(map[string]string, len(headers))
	for i, h := range headers {
		if name := http.CanonicalHeaderKey(string(h.Name)); values[name] == "" {
			values[name] = string(h.Value)
		} else {
			b.warn(b.route.object, indexPath(path, i),
				"is not honoured: only the first entry for a header counts")
		}
	}

	return values
}

func toRewrite(s *routespec.Rewrite) *gateway.Rewrite {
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

func toRedirect(s *routespec.Redirect) *gateway.Redirect {
	change := toRewrite(&s.Rewrite)
	return &gateway.Redirect{
		Status: int(*s.StatusCode),
		Scheme: string(s.Scheme),
		Port:   uint16(s.Port),
		Host:   change.Host,
		Path:   change.Path,
		Prefix: change.Prefix,
	}
}

func toCORS(s *routespec.CORS) *gateway.CORS {
	return &gateway.CORS{
		Origins:       toStrings(s.AllowOrigins),
		Methods:       toStrings(s.AllowMethods),
		Headers:       toStrings(s.AllowHeaders),
		ExposeHeaders: toStrings(s.ExposeHeaders),
		Credentials:   s.AllowCredentials,
		MaxAge:        time.Duration(*s.MaxAge) * time.Second,
	}
}
