package registry_test

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencontainers/go-digest"
)

func TestRightsAreByVerbAndRepository(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, p, imported := newSite(t, 1, nil).members["n1"], newPicture(1), newPicture(1)
		m.push("1", p)
		m.pushArchive("other:1", newPicture(1))
		must(m.Import(t.Context(), dockerArchive(map[string]picture{"corp.test/app:1": imported})))

		layer := digest.FromBytes(p.layer).String()
		mount := "POST /v2/mine/blobs/uploads/?mount="
		const all = "pull *,push *,delete *"
		for _, try := range []struct {
			rights, request string
			code            int
			text            string
		}{
			{"", "GET /v2/", 200, ""},
			{"pull app", "GET /v2/app/manifests/1", 200, ""},
			{"pull app", "GET /v2/app/tags/list", 200, ""},
			{"pull app", "GET /v2/other/manifests/1", 403, "DENIED"},
			{"pull app", "PUT /v2/app/manifests/1", 403, "may not push"},
			{"pull app", "POST /v2/app/blobs/uploads/", 403, ""},
			{"pull app", "GET /v2/app/blobs/uploads/00-x", 403, ""},
			{"pull mine", "GET /v2/mine/blobs/" + layer, 404, ""},
			{"push app", "GET /v2/app/blobs/" + layer, 403, ""},
			{"pull app,push app", "DELETE /v2/app/manifests/1", 403, ""},
			{"pull app,push app", "DELETE /v2/app/blobs/" + layer, 403, ""},
			{"delete app", "POST /v2/app/blobs/uploads/", 403, ""},

			{"", "GET /v2/_catalog", 200, `[]`},
			{"pull other,push app", "GET /v2/_catalog", 200, `["other"]`},
			{all, "GET /v2/_catalog", 200, `["app","other"]`},
			{all, "GET /v2/_catalog?n=1", 200, `["app"]`},
			{all, "GET /v2/_catalog?n=1&last=app", 200, `["other"]`},

			// A mount that is refused becomes an upload.
			{"push mine,pull other", mount + layer + "&from=app", 202, ""},
			{"push mine,pull other", mount + layer + "&from=other", 202, ""},
			{"push mine,pull other", mount + layer, 202, ""},
			{"push mine,pull app", mount + layer + "&from=app", 201, ""},

			{all, mount + digest.FromBytes(imported.layer).String(), 202, ""},
			{all, "GET /v2/_imported/corp.test/app/manifests/1", 400, ""},
			{all, "PUT /v2/_imported/corp.test/app/manifests/1", 400, ""},
			{all, "GET /v2/corp.test/app/manifests/1", 404, ""},

			{"delete app", "DELETE /v2/app/manifests/1", 202, ""},
		} {
			rights := strings.Split(try.rights, ",")
			handler := m.Handler(func(_ context.Context, verb, repository string) bool {
				return slices.Contains(rights, verb+" "+repository) || slices.Contains(rights, verb+" *")
			})

			method, path, _ := strings.Cut(try.request, " ")
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(method, path, nil))
			if w.Code != try.code || !strings.Contains(w.Body.String(), try.text) {
				t.Errorf("%s with %q: %d %s; want %d %s", try.request, try.rights, w.Code, w.Body, try.code, try.text)
			}
		}
	})
}
