package gateway

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// Template is a text with variables, written $name or ${name}, that are replaced for each request. Their names are
// nginx's:
//
//   - $1 to $9: the groups of the Match.Pattern that has matched; empty if there is no such group
//   - $scheme, $host (without port), $http_host (as sent), $request_method, $remote_addr (behind trusted proxies),
//     $request_id
//   - $request_uri: path and query as sent; $escaped_request_uri: the same as a value in a query; $uri: the path alone
//   - $args: the query; $is_args: "?" if there is one; $more_args: "&" and the query if there is one
//   - $arg_NAME, $http_NAME (with "_" for "-") and $cookie_NAME: a query parameter, header or cookie; empty if it is
//     missing
//   - $ssl_client_verify: "SUCCESS", "NONE", or "FAILED:" and a reason; $ssl_client_s_dn, $ssl_client_i_dn: subject and
//     issuer of the client's certificate, verified or not; $ssl_client_escaped_cert: that certificate as
//     percent-encoded PEM
//
// Values are percent-encoded where they would otherwise change the structure of a URL or header.
type Template string

// encoding says what a variable's value needs before it is safe.
type encoding uint8

const (
	encoded  encoding = iota // nothing
	decoded                  // it may hold any byte
	freeText                 // it is safe in a header, but not in a URL
)

type variable struct {
	encoding encoding
	valueIn  func(x *exchange) string
}

var variables = map[string]variable{
	"scheme":              {encoded, func(x *exchange) string { return x.scheme }},
	"host":                {encoded, func(x *exchange) string { return x.host }},
	"http_host":           {encoded, func(x *exchange) string { return x.request.Host }},
	"request_method":      {freeText, func(x *exchange) string { return x.request.Method }},
	"remote_addr":         {encoded, func(x *exchange) string { return x.client.String() }},
	"request_id":          {freeText, func(x *exchange) string { return firstValue(x.request.Header, "X-Request-Id") }},
	"request_uri":         {encoded, func(x *exchange) string { return x.path + x.queryAfter("?") }},
	"escaped_request_uri": {encoded, func(x *exchange) string { return escapeValue(x.path + x.queryAfter("?")) }},
	"uri":                 {decoded, func(x *exchange) string { return decodePath(x.path) }},
	"args":                {encoded, func(x *exchange) string { return x.queryAfter("") }},
	"more_args":           {encoded, func(x *exchange) string { return x.queryAfter("&") }},
	"is_args":             {encoded, func(x *exchange) string { return "?"[:min(1, len(x.request.URL.RawQuery))] }},
	"ssl_client_verify":   {freeText, (*exchange).describeVerification},

	"ssl_client_s_dn": ofCertificate(freeText, func(c *x509.Certificate) string { return formatName(c.RawSubject) }),
	"ssl_client_i_dn": ofCertificate(freeText, func(c *x509.Certificate) string { return formatName(c.RawIssuer) }),
	"ssl_client_escaped_cert": ofCertificate(encoded, func(c *x509.Certificate) string {
		return escapeValue(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})))
	}),
}

func findVariable(name string) (variable, bool) {
	if v, known := variables[name]; known {
		return v, true
	}

	if len(name) == 1 && '1' <= name[0] && name[0] <= '9' {
		return variable{decoded, func(x *exchange) string { return x.matchedGroup(int(name[0] - '0')) }}, true
	}

	switch family, member, _ := strings.Cut(name, "_"); {
	case member == "":
	case family == "arg":
		return variable{decoded, func(x *exchange) string {
			value, _ := queryValue(x.request.URL.RawQuery, member)
			return value
		}}, true
	case family == "http":
		return variable{freeText, func(x *exchange) string {
			value, _ := headerValue(x.request, http.CanonicalHeaderKey(strings.ReplaceAll(member, "_", "-")))
			return value
		}}, true
	case family == "cookie":
		return variable{freeText, func(x *exchange) string {
			value, _ := cookieValue(x.request.Header, member)
			return value
		}}, true
	}

	return variable{}, false
}

// cutVariable returns the text before the first variable, its name, and what follows it.
func (t Template) cutVariable() (text, name string, rest Template, found bool) {
	text, after, found := strings.Cut(string(t), "$")
	end := 0
	switch {
	case after == "":
	case after[0] == '{':
		if name, tail, isClosed := strings.Cut(after[1:], "}"); isClosed {
			return text, name, Template(tail), true
		}
	case '0' <= after[0] && after[0] <= '9':
		end = 1
	default:
		end = len(after) -
			len(strings.TrimLeft(after, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"))
	}

	return text, after[:end], Template(after[end:]), found
}

func (c *compiler) checkTemplate(field string, t Template) {
	if !isHeaderValue(string(t)) {
		c.Add(field, "must not contain control characters")
	}
	for _, name, rest, found := t.cutVariable(); found; _, name, rest, found = rest.cutVariable() {
		if _, known := findVariable(name); !known {
			c.Addf(field, "there is no variable $%s", name)
		}
	}
}

func (c *compiler) checkURLTemplate(field string, t Template) {
	c.checkTemplate(field, t)
	if strings.ContainsAny(string(t), " \t") {
		c.Add(field, "must not contain spaces")
	}
}

// TemplateHeaders are headers to set in a request, by name. A header whose value comes out empty is removed. So is any
// header whose name differs from one of these names only by having "_" or "." for a "-".
type TemplateHeaders map[string]Template

// compileTemplateHeaders returns a copy with canonical names.
func (c *compiler) compileTemplateHeaders(field string, spec TemplateHeaders) TemplateHeaders {
	if len(spec) == 0 {
		return nil
	}

	all := TemplateHeaders{}
	for _, name := range slices.Sorted(maps.Keys(spec)) {
		path := field + "[" + name + "]"
		c.checkTemplate(path, spec[name])
		all[c.checkChangeableHeader(path, name)] = spec[name]
	}

	return all
}

// applyTo expands all values first, since one may read a header that another sets.
func (t TemplateHeaders) applyTo(h http.Header, x *exchange) {
	if t == nil {
		return
	}

	values := make(http.Header, len(t))
	for name, template := range t {
		if value := template.expandText(x); value != "" {
			values[name] = []string{value}
		}
	}

	isSet := func(name string) bool { _, ok := t[name]; return ok }
	maps.DeleteFunc(h, func(name string, _ []string) bool { return isSet(name) || isDisguised(name, isSet) })
	maps.Copy(h, values)
}

// expandText is for the value of a header.
func (t Template) expandText(x *exchange) string { return t.expand(x, false) }

// expandURL is for a URL or a part of one.
func (t Template) expandURL(x *exchange) string { return t.expand(x, true) }

func (t Template) expand(x *exchange, isURL bool) string {
	var result strings.Builder
	for {
		text, name, rest, found := t.cutVariable()
		result.WriteString(text)
		if !found {
			return result.String()
		}

		v, _ := findVariable(name) // checkTemplate has found it
		switch value := v.valueIn(x); {
		case v.encoding == encoded || v.encoding == freeText && !isURL:
			result.WriteString(value)
		case isURL && strings.Contains(result.String(), "?"):
			result.WriteString(strings.ReplaceAll(escapeValue(value), "%2F", "/"))
		default:
			result.WriteString(escapePath(value))
		}

		t = rest
	}
}

func escapeValue(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

func escapePath(s string) string {
	var escaped strings.Builder
	for i := range len(s) {
		if b := s[i]; oddInPath[b] == 0 || b == ';' {
			escaped.WriteByte(b)
		} else {
			escaped.WriteString(escapeValue(s[i : i+1]))
		}
	}
	return escaped.String()
}

// decodePath returns a raw or normal path as a Match.Pattern sees it. The final line feed goes, as PCRE's "$" overlooks
// it.
func decodePath(path string) string {
	if plain, err := url.PathUnescape(path); err == nil {
		path = plain
	}
	return strings.TrimSuffix(mergeSlashes(path), "\n")
}

// queryAfter returns the query behind a separator, or nothing if there is none.
func (x *exchange) queryAfter(separator string) string {
	if query := x.request.URL.RawQuery; query != "" {
		return separator + escapeSpaces(query)
	}
	return ""
}

func (x *exchange) matchedGroup(number int) string {
	if c := x.matcher.conditions; c != nil && c.pattern != nil {
		if groups := c.pattern.FindStringSubmatch(decodePath(x.path)); number < len(groups) {
			return groups[number]
		}
	}
	return ""
}

// presentedChain returns the certificates that the client has sent, verified or not.
func (x *exchange) presentedChain() []*x509.Certificate {
	if x.request.TLS == nil {
		return nil
	}
	return x.request.TLS.PeerCertificates
}

func (x *exchange) describeVerification() string {
	switch {
	case len(x.presentedChain()) == 0:
		return "NONE"
	case x.clientCertificate() == nil:
		return "FAILED:unable to verify the certificate"
	}
	return "SUCCESS"
}

func ofCertificate(e encoding, describe func(*x509.Certificate) string) variable {
	return variable{e, func(x *exchange) string {
		if chain := x.presentedChain(); len(chain) > 0 {
			return describe(chain[0])
		}
		return ""
	}}
}

// formatName writes a distinguished name as in RFC 2253, with the attributes in the certificate's own order.
func formatName(der []byte) string {
	var name pkix.RDNSequence
	if _, err := asn1.Unmarshal(der, &name); err != nil {
		return ""
	}

	var text strings.Builder
	for _, b := range []byte(name.String()) {
		if b < ' ' || b == 0x7f {
			text.WriteString(`\` + escapeValue(string(b))[1:])
		} else {
			text.WriteByte(b)
		}
	}

	return text.String()
}
