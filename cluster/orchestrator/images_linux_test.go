package orchestrator_test

import (
	"archive/tar"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// toolImage has busybox, these further programs, and a file with the text.
func toolImage(t *testing.T, text string, programs ...string) imagefile.Image {
	layer := imagefile.Layer{
		"text":                       {Mode: 0o644, Data: []byte(text)},
		"tmp/":                       {Mode: 0o1777},
		"var/tmp/":                   {Mode: 0o1777},
		"etc/containers/policy.json": {Mode: 0o644, Data: []byte(`{"default": [{"type": "insecureAcceptAnything"}]}`)},
	}

	for _, name := range []string{"sh", "echo", "sleep", "tar"} {
		layer["bin/"+name] = imagefile.File{Link: "busybox"}
	}
	for _, program := range append(programs, "busybox") {
		if err := layer.AddProgram("bin/"+program, program); err != nil {
			t.Skip(err)
		}
	}

	return imagefile.Image{Env: []string{"PATH=/bin"}, Cmd: []string{"sh"}, Layers: []imagefile.Layer{layer}}
}

type namedImage struct {
	Name string // may be empty
	imagefile.Image
}

// saveImages writes one archive of the images into the machine's home, as "docker save" does.
func (m *machine) saveImages(file string, images ...namedImage) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	add := func(name string, data []byte) {
		m.check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(data))}))
		must(w.Write(data))
	}

	type entry struct {
		Config           string
		RepoTags, Layers []string
	}

	var entries []entry
	for i, img := range images {
		e := entry{Config: fmt.Sprint(i, ".json"), RepoTags: strings.Fields(img.Name)}
		files := tar.NewReader(must(img.Archive()))
		for h, err := files.Next(); err == nil; h, err = files.Next() {
			if h.Name == "config.json" {
				add(e.Config, must(io.ReadAll(files)))
			} else if h.Name != "manifest.json" {
				add(h.Name, must(io.ReadAll(files)))
				e.Layers = append(e.Layers, h.Name) // the only one
			}
		}
		entries = append(entries, e)
	}

	add("manifest.json", must(json.Marshal(entries)))
	m.check(w.Close())
	writeText(m.t, filepath.Join(m.Home, file), archive.String())
}

func TestImagesCanBeManaged(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	m.start("orchestrator up")

	// A push deletes no image.
	var pinned []string
	for _, text := range []string{"one", "two", "three"} {
		m.saveImages("app.tar", namedImage{Image: toolImage(t, text)})
		pinned = append(pinned, strings.Fields(m.succeeds("orchestrator image push app.tar app:1", ""))[1])
	}
	m.succeeds("ls /var/lib/orchestrator/registry/blobs | wc -l", "9")
	m.succeeds("orchestrator image prune -dry-run", "Would remove "+pinned[0])
	m.succeeds("orchestrator image prune", "Removed "+pinned[1])
	m.succeeds("orchestrator image prune", "nothing to remove")

	admin := m.succeeds("orchestrator token login", "")
	m.postJSON(admin, "pods", `{"metadata": {"name": "waits"}, "spec": {"nodeSelector": {"no": "node"},
		"containers": [{"name": "c", "image": "registry.cluster.local/app:1"}]}}`)
	m.succeeds("orchestrator image list", "pod default/waits")
	m.fails("orchestrator image remove app:1", "used by pod default/waits. With -force")
	m.fails("orchestrator image remove app:2", "no image registry.cluster.local/app:2")

	ask := func(token, path string) string {
		return "curl -ksi -u any:" + strings.TrimSpace(token) + " https://127.0.0.1:6443/v2/" + path
	}
	user := m.succeeds("orchestrator token login -user ann", "")
	m.succeeds(ask("wrong", ""), `Basic realm=`)
	m.succeeds(ask(admin, "_catalog"), `["app"]`)
	m.succeeds(ask(user, "_catalog"), `[]`)
	m.succeeds(ask(user, "app/blobs/uploads/ -X POST"), `"code":"DENIED"`)

	m.fails("orchestrator image import app.tar", "without a full name")
	m.saveImages("two.tar",
		namedImage{Name: "a:1", Image: toolImage(t, "a")}, namedImage{Name: "b:1", Image: toolImage(t, "b")})
	m.fails("orchestrator image push two.tar app:2", "several images")
	m.succeeds("orchestrator image import - <two.tar", "docker.io/library/b:1")

	_, hash, _ := strings.Cut(pinned[2], "@sha256:")
	m.succeeds("rm /var/lib/orchestrator/registry/blobs/sha256-"+hash, "")
	m.succeeds("orchestrator status", "No running server has all of the image registry.cluster.local/app:1.")

	for _, name := range []string{"docker.io/library/a:1", "docker.io/library/b:1", "-force " + pinned[2]} {
		m.succeeds("orchestrator image remove "+name, "Removed")
	}
	m.succeeds(`test -z "$(ls /var/lib/orchestrator/registry/blobs)"`, "")
}

func TestOnlyCopyOfAnImageIsNotGivenUp(t *testing.T) {
	skipUnlessLong(t)
	machines := bootForRunbook(t, "s1", "s2", "s3")
	s1, s2, s3 := machines[0], machines[1], machines[2]
	formCluster(s1, s2, s3)
	pushSleepImage(s1)
	s1.awaits("orchestrator status", "1 server may fail.")

	// Without their directory for uploads, these servers can take no copy.
	const registryDir = "cd /var/lib/orchestrator/registry && "
	s1.succeeds(registryDir+"rmdir uploads && rm blobs/*", "")
	s2.succeeds(registryDir+"rmdir uploads && rm blobs/*", "")

	const name = "the image registry.cluster.local/sleep:1"
	s1.awaits("orchestrator status", "No server may fail now. Too few servers have a copy of "+name)
	s3.crash()
	s1.awaits("orchestrator forget s3", "it has the only copy of "+name+". Bring the server back")
	s1.succeeds("orchestrator status", "No running server has all of "+name)

	s2.succeeds(registryDir+"mkdir uploads", "")
	s3.start("orchestrator up")
	s1.awaits("orchestrator status", "1 server may fail.")
}

func TestRunbooksOfImages(t *testing.T) {
	skipUnlessLong(t)
	need.Programs(t, "skopeo")

	machines := bootMachines(t, "s1", "w1", "ci")
	server, worker, client := machines[0], machines[1], machines[2]
	server.start("orchestrator up")
	worker.join(server, "worker")
	server.Env = append(server.Env, "KUBECONFIG="+server.Kubeconfig())
	server.succeeds("kubectl cordon s1", "")

	app := namedImage{Image: toolImage(t, "app")}
	server.saveImages("app.tar", app)
	client.saveImages("app.tar", app)
	server.saveImages("images.tar",
		namedImage{Name: "tools.example.com/skopeo:1", Image: toolImage(t, "tools", "skopeo")},
		namedImage{Name: "busybox:1", Image: toolImage(t, "busybox")})

	for _, heading := range []string{
		"Push, list and remove", "Import images into an air-gapped cluster",
		"Push with skopeo or docker", "Push from a pod",
	} {
		openRunbook(t, workloadsPage, heading, machines...).follow()
	}

	const skopeo = "skopeo copy --authfile auth.json --dest-cert-dir certs docker-archive:app.tar docker://10.0.0.1:6443/"
	client.fails(skopeo+"app:1", "403")
	server.succeeds("kubectl run pushed --image registry.cluster.local/team/app:1 --restart Never -- busybox cat /text"+
		" && kubectl wait --for 'jsonpath={.status.phase}=Succeeded' --timeout 5m pod/pushed && kubectl logs pushed",
		"\napp")
}

// The registries answer 404 to a node that has all the right settings.
func TestSettingsOfRegistries(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	m := bootMachines(t, "a")[0]
	notFound := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); r.TLS != nil && password != "secret" {
			w.Header().Set("Www-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.WriteHeader(http.StatusNotFound)
	})

	serve := func(address string, secure *tls.Config) *httptest.Server {
		server := &httptest.Server{
			Listener: must(m.Net.Listen(m.ctx, "tcp", address)),
			Config:   &http.Server{Handler: notFound, ErrorLog: log.New(io.Discard, "", 0)},
			TLS:      secure,
		}
		if secure == nil {
			server.Start()
		} else {
			server.StartTLS()
		}

		t.Cleanup(server.Close)
		return server
	}

	serve("10.0.0.1:5000", nil)
	serve("10.0.0.1:5001", nil)
	secure := serve("127.0.0.1:5002", &tls.Config{ClientAuth: tls.RequireAnyClientCert})

	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	keyBytes := must(x509.MarshalPKCS8PrivateKey(secure.TLS.Certificates[0].PrivateKey))
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyBytes})
	writeText(t, filepath.Join(m.Home, "tls.crt"), string(certificate))
	writeText(t, filepath.Join(m.Home, "tls.key"), string(key))
	writeText(t, filepath.Join(m.Home, "settings.yaml"), `
containers:
  registries:
    10.0.0.1:5000: {plainHTTP: true}
    127.0.0.1:5002: {ca: tls.crt, certificate: tls.crt, key: tls.key, username: node, passwordFile: password}`)

	m.fails("orchestrator up -config settings.yaml", "containers.registries[127.0.0.1:5002].passwordFile: ")
	writeText(t, filepath.Join(m.Home, "password"), "secret\n")
	m.start("orchestrator up -config settings.yaml")

	token := m.succeeds("orchestrator token login", "")
	for name, try := range map[string]struct{ host, want string }{
		"plain":   {"10.0.0.1:5000", "answers 404"},
		"unknown": {"10.0.0.1:5001", "set plainHTTP for this registry"},
		"secure":  {"127.0.0.1:5002", "answers 404"},
	} {
		m.postJSON(token, "pods", `{"metadata": {"name": "`+name+`"},
			"spec": {"containers": [{"name": "c", "image": "`+try.host+`/app:1"}]}}`)
		m.await(curlAPI(token, "/api/v1/namespaces/default/pods/"+name)+" | grep '"+try.want+"'", try.want)
	}
}

func TestSettingsOfImagesAreChecked(t *testing.T) {
	example := firstBlock(readSections(workloadsPage)["Use private registries and mirrors"], "yaml")
	options := useSettings(t, example)
	expectRun(t, options, "unit", 0, "[Unit]")

	for text, want := range map[string]string{
		"registries: {'https://a.test': {}}":              "containers.registries[https://a.test]: must be a host",
		"registries: {a.test: {plainHTTP: true, ca: /a}}": "containers.registries[a.test].plainHTTP: ",
		"registries: {a.test: {key: /a}}":                 "containers.registries[a.test].certificate: ",
		"registries: {a.test: {password: a}}":             "containers.registries[a.test].username: ",
		"registries: {a.test: {username: a}}":             "containers.registries[a.test].password: ",
		"collectTo: 90":                                   "containers.collectTo: ",
		"pushed: {keepUnused: 0s}":                        "containers.pushed.keepUnused: ",
		"pushed: {maxReplaced: 0}":                        "containers.pushed.maxReplaced: ",
	} {
		writeText(t, "settings.yaml", "containers: {"+text+"}")
		expectOperatorsWords(t, expectRun(t, options, "status", 1, "settings.yaml: "), want)
	}
}
