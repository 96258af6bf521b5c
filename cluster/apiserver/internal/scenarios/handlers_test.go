package scenarios

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const readReports = "{verbs: [read], apiGroups: [example.com], resources: [reports], resourceNames: [a, team/*]}"

// reportsHandler needs the verb "read" for /reports/NAME. It answers with what it has seen of the request.
func reportsHandler() apiserver.PathHandler {
	return apiserver.PathHandler{
		Path:     "/reports/",
		Group:    "example.com",
		Resource: "reports",
		Describe: func(r *http.Request) (verb, name string) {
			name = strings.TrimPrefix(r.URL.Path, "/reports/")
			if name == "" {
				return "", ""
			}
			return "read", name
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			size, err := io.Copy(io.Discard, r.Body)
			if err != nil || r.Context().Err() != nil {
				w.WriteHeader(http.StatusGone)
				return
			}

			isAllowed := apiserver.Allows(r.Context(), "read", r.URL.Query().Get("also"))
			fmt.Fprintf(w, "%d bytes, also: %t, login: %q", size, isAllowed, r.Header.Get("Authorization"))
		}),
		WriteError: func(w http.ResponseWriter, status int, message string) {
			http.Error(w, "refused: "+message, status)
		},
	}
}

func withPassword(c *servertest.Client, password string) *servertest.Client {
	return c.As().With("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("anybody:"+password)))
}

func TestHandlerHasTheLoginsAndRolesOfTheAPI(t *testing.T) {
	audit, err := os.Create(filepath.Join(t.TempDir(), "audit"))
	if err != nil {
		t.Fatal(err)
	}
	defer audit.Close()

	servertest.Run(t, servertest.Config{Server: func(cfg *apiserver.Config) {
		cfg.Handlers = []apiserver.PathHandler{reportsHandler()}
		cfg.Audit = audit
	}}, func(t *testing.T, c *servertest.Cluster) {
		grantRules(c.Client, "ann", readReports)
		token, err := c.Server.Token(t.Context(), apiserver.User{Name: "ann"}, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		ann := withPassword(c.Client, token)

		c.Do("POST", "/api/v1/namespaces/default/serviceaccounts", "metadata: {name: builder}")
		issued := c.Do("POST", "/api/v1/namespaces/default/serviceaccounts/builder/token", "spec: {}")
		builder := withPassword(c.Client, issued.At("status.token"))

		for _, try := range []struct {
			client *servertest.Client
			path   string
			code   int
			text   string
		}{
			{c.As(), "/reports/", 401, "refused: Unauthorized"},
			{withPassword(c.Client, "wrong"), "/reports/a", 401, "refused"},
			{ann, "/reports/a", 200, `also: false, login: ""`},
			{ann, "/reports/team/x/y?also=a", 200, "also: true"},
			{ann, "/reports/a?also=b", 200, "also: false"},
			{ann, "/reports/b", 403, `User "ann" cannot read resource "reports"`},
			{ann, "/reports/team", 403, "refused"},
			{ann, "/reports/teammate/x", 403, "refused"},
			{ann, "/reports/team/../b", 400, "refused"},
			{ann, "/api", 401, "Status"},
			{builder, "/reports/", 200, "also: false"},
			{builder, "/reports/a", 403, "system:serviceaccount:default:builder"},
			{c.Client, "/reports/b?also=c", 200, "also: true"},
			{c.Client, "/reports", 404, "Status"},
		} {
			a := try.client.Try("GET", try.path, "")
			if a.Code != try.code || !strings.Contains(a.Body, try.text) {
				t.Errorf("%s: %d %s; want %d with %q", try.path, a.Code, a.Body, try.code, try.text)
			}

			wantsPassword := try.code == 401 && strings.HasPrefix(try.path, "/reports/")
			if challenge := a.Header.Get("Www-Authenticate"); strings.HasPrefix(challenge, "Basic") != wantsPassword {
				t.Errorf("%s: %d has the challenge %q", try.path, a.Code, challenge)
			}
		}

		if apiserver.Allows(t.Context(), "read", "a") {
			t.Error("a context without a request is allowed")
		}
	})

	log, _ := os.ReadFile(audit.Name())
	for _, want := range []string{`"verb":"read","user":{"username":"ann"`, `"resource":"reports","name":"team/x/y"`} {
		if !strings.Contains(string(log), want) {
			t.Errorf("the audit log lacks %s", want)
		}
	}
}

func TestHandlerTakesLongUploadsUntilTheRoleIsLost(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Server: func(cfg *apiserver.Config) {
		cfg.Handlers = []apiserver.PathHandler{reportsHandler()}
	}}, func(t *testing.T, c *servertest.Cluster) {
		ann := grantRules(c.Client, "ann", readReports)

		// upload sends 1 MiB every 30 s, for 4 minutes.
		upload := func() (answer string) {
			body, sender := io.Pipe()
			defer body.Close()
			go func() {
				defer sender.Close()
				for range 8 {
					sender.Write(make([]byte, 1<<20))
					time.Sleep(30 * time.Second)
				}
			}()

			request, _ := http.NewRequest("PUT", ann.URL+"/reports/a", body)
			request.Header = ann.Header
			response, err := ann.HTTP.Do(request)
			if err != nil {
				return err.Error()
			}
			defer response.Body.Close()

			text, _ := io.ReadAll(response.Body)
			return string(text)
		}

		if answer := upload(); !strings.HasPrefix(answer, "8388608 bytes") {
			t.Errorf("a long upload: %s", answer)
		}

		time.AfterFunc(time.Second, func() { c.Do("DELETE", accessRBAC+"clusterrolebindings/ann", "") })
		began := time.Now()
		if answer := upload(); strings.Contains(answer, "bytes") || time.Since(began) > time.Minute {
			t.Errorf("an upload without its role has ended after %v: %s", time.Since(began), answer)
		}

		time.Sleep(5 * time.Minute) // for the sender
	})
}

func TestInvalidHandlersAreRefused(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		for _, try := range []struct {
			field  string
			change func(*apiserver.PathHandler)
		}{
			{"Path", func(h *apiserver.PathHandler) { h.Path = "/apis/" }},
			{"Path", func(h *apiserver.PathHandler) { h.Path = "/ui/" }},
			{"Path", func(h *apiserver.PathHandler) { h.Path = "/a/b/" }},
			{"Group", func(h *apiserver.PathHandler) { h.Group = "" }},
			{"Resource", func(h *apiserver.PathHandler) { h.Resource = "*" }},
			{"Describe", func(h *apiserver.PathHandler) { h.Describe = nil }},
			{"Handler", func(h *apiserver.PathHandler) { h.Handler = nil }},
		} {
			h := reportsHandler()
			try.change(&h)

			_, err := apiserver.Open(apiserver.Config{Node: c.Nodes()[0], Handlers: []apiserver.PathHandler{h}})
			if bad, ok := errors.AsType[*clusterparts.FieldError](err); !ok || bad.Path != "Handlers[0]."+try.field {
				t.Errorf("%s: %v", try.field, err)
			}
		}
	})
}
