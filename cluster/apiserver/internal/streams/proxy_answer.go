package streams

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"golang.org/x/net/html"
)

// originHeaders begin the names of the headers with which a pod would speak for the whole server.
var originHeaders = []string{
	"Access-Control-", "Alt-Svc", "Audit-Id", "Clear-Site-Data", "Nel", "Refresh", "Report", "Service-Worker-",
	"Set-Cookie", "Strict-Transport-Security",
	"Use-As-Dictionary", "Www-Authenticate",
}

var linkAttributes = []string{"action", "background", "cite", "data", "formaction", "href", "poster", "src"}

const maxRewrittenBytes = 2 << 20

func (m mount) rewriteAnswer(r *http.Response) error {
	maps.DeleteFunc(r.Header, func(name string, _ []string) bool { return hasAnyPrefix(name, originHeaders) })
	// This gives a document an origin of its own, without the page's token. A browser enforces each policy, so the
	// pod's cannot lift it.
	r.Header.Add("Content-Security-Policy", "sandbox allow-scripts allow-forms")
	if location := r.Header.Get("Location"); location != "" {
		if moved, isOwn := m.moveLink(location); isOwn {
			r.Header.Set("Location", moved)
		} else if r.StatusCode/100 == 3 { // Kubernetes' clients would take their token along
			return fmt.Errorf("it redirects to %.200q, which is outside it", location)
		}
	}

	media, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	isWhole := r.StatusCode != http.StatusPartialContent && r.StatusCode != http.StatusSwitchingProtocols &&
		r.Body != http.NoBody
	if media != "text/html" || !isWhole || r.Header.Get("Content-Encoding") != "" {
		return nil
	}

	text, err := io.ReadAll(io.LimitReader(r.Body, maxRewrittenBytes))
	if len(text) < maxRewrittenBytes {
		text = m.moveLinks(text)
		r.ContentLength = -1
		r.Header.Del("Content-Length")
	}

	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(text), r.Body), r.Body}
	return err
}

// moveLink returns a path below the prefix, if the link leads to the pod.
func (m mount) moveLink(link string) (_ string, isOwn bool) {
	u, err := m.asked.Parse(link)
	if err != nil || u.Scheme != m.asked.Scheme {
		return "", false
	}
	if u.Host != m.asked.Host && (u.Port() != "" || u.Hostname() != m.asked.Hostname()) {
		return "", false
	}

	moved := path.Clean("/" + u.Path) // its dots may have been escaped
	if moved != "/" && strings.HasSuffix(u.Path, "/") {
		moved += "/"
	}
	if !strings.HasPrefix(moved+"/", m.prefix+"/") { // a pod may know where it is shown
		moved = m.prefix + moved
	}

	return (&url.URL{
		Path:     moved,
		RawPath:  m.prefix + u.RawPath,
		RawQuery: u.RawQuery,
		Fragment: u.Fragment,
	}).String(), true
}

// moveLinks leaves relative links as they are, and all tags without others.
func (m mount) moveLinks(document []byte) (out []byte) {
	for tokens := html.NewTokenizer(bytes.NewReader(document)); ; {
		kind := tokens.Next()
		start := len(out)
		out = append(out, tokens.Raw()...)
		if kind == html.ErrorToken {
			return out
		}
		if kind != html.StartTagToken && kind != html.SelfClosingTagToken {
			continue
		}

		tag := tokens.Token()
		isChanged := false
		for i, a := range tag.Attr {
			if !slices.Contains(linkAttributes, a.Key) || !hasAnyPrefix(a.Val, []string{"/", "http:", "https:"}) {
				continue
			}
			if moved, isOwn := m.moveLink(a.Val); isOwn {
				tag.Attr[i].Val, isChanged = moved, true
			}
		}

		if isChanged {
			out = append(out[:start], tag.String()...)
		}
	}
}
