package image_test

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// The tests in this file run other processes, on the real clock.

// TestChild pulls an image and removes it until it is killed.
func TestChild(t *testing.T) {
	dir, name, isChild := strings.Cut(os.Getenv("CLUSTERPARTS_IMAGE_CHILD"), " ")
	if !isChild {
		return
	}

	s := open(t, image.Config{Dir: dir})
	for {
		fmt.Println("pulling")
		must(s.Pull(t.Context(), name, image.PullOptions{Lease: "pod"}))
		check(errors.Join(s.Release("pod"), s.Remove(t.Context(), name)))
	}
}

func TestKilledAtAnyTime(t *testing.T) {
	scale.Nightly(t)

	dir, origin := newDisk(t, "64m"), &registry{}
	var many []entry
	want := []string{"a -rw-r--r-- " + sha(noise(1, megabyte)), "b -rw-r--r-- " + sha(noise(1, megabyte))}
	for i := range 300 {
		name := fmt.Sprintf("n%03d", i)
		many, want = append(many, file(name, "x")), append(want, name+" -rw-r--r-- x")
	}

	origin.push("app:1", newDraft(tarOf(file("a", noise(1, megabyte))), tarOf(many...), tarOf(hardLink("b", "a"))))
	server := httptest.NewServer(origin)
	defer server.Close()

	name := server.Listener.Addr().String() + "/app:1"

	rounds := scale.N(200)
	for round := range rounds {
		child := exec.Command("/proc/self/exe", "-test.run=^TestChild$")
		child.Env, child.Stderr = append(os.Environ(), "CLUSTERPARTS_IMAGE_CHILD="+dir+" "+name), os.Stderr
		output := bufio.NewReader(must(child.StdoutPipe()))
		check(child.Start())
		must(output.ReadString('\n'))
		start := time.Now()
		must(output.ReadString('\n'))

		// The kills are spread over one cycle.
		time.Sleep(time.Since(start) * time.Duration(round) / time.Duration(rounds))
		child.Process.Kill()
		if err := child.Wait(); child.ProcessState.Exited() {
			t.Fatal("the child has ended by itself:", err)
		}

		s := open(t, image.Config{Dir: dir})
		wantTree(t, must(s.Pull(t.Context(), name, plainly)), want...)
		check(errors.Join(s.Release("pod"), s.Remove(t.Context(), name), s.Close()))
		wantEmpty(t, dir)
	}
}

func TestSparseFileOfGNUTar(t *testing.T) {
	scale.Gate(t)

	program, disk := lookPath(t, "tar"), newDisk(t, "200m")
	check(errors.Join(os.WriteFile(disk+"/text", []byte("x"), 0o644), os.Truncate(disk+"/text", 70*megabyte)))
	layer := must(exec.Command(program, "-cS", "--format=gnu", "-C", disk, "text").Output())
	d := newDraft(layer)
	_, err := open(t, image.Config{Dir: disk + "/limited"}).Import(t.Context(), layoutOf(d, "app:1"),
		image.ImportOptions{})
	wantError(t, err, image.ErrTooLarge)

	img := must(open(t, image.Config{
		Dir:          disk + "/images",
		MaxExpansion: -1,
	}).Import(t.Context(), layoutOf(d, "app:1"), image.ImportOptions{}))[0]
	if size := must(os.Stat(img.Layers[0] + "/text")).Size(); size != 70*megabyte {
		t.Errorf("it has %d bytes", size)
	}
}

// A copy of a mounted disk has what a power cut would have left.
func TestPowerCutAfterAPull(t *testing.T) {
	scale.Gate(t)

	mkfs, disk := lookPath(t, "mkfs.ext4"), newDisk(t, "64m")
	if isUserNamespace() {
		t.Skip("only the real root may mount ext4")
	}

	need.LoopDisks(t)
	need.Programs(t, "mount")

	run := func(program string, args ...string) {
		if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", program, err, out)
		}
	}

	mount := func(name string) string {
		check(os.Mkdir(disk+"/"+name, 0o700))
		run("mount", "-o", "loop", disk+"/"+name+".img", disk+"/"+name)
		t.Cleanup(func() { check(syscall.Unmount(disk+"/"+name, syscall.MNT_DETACH)) })
		return disk + "/" + name
	}

	run(mkfs, "-q", disk+"/before.img", "16m")
	text, origin := noise(1, megabyte), &registry{}
	origin.push("app:1", saying(text))
	server := httptest.NewServer(origin)
	defer server.Close()

	name := server.Listener.Addr().String() + "/app:1"
	must(open(t, image.Config{Dir: mount("before")}).Pull(t.Context(), name, plainly))
	run("cp", disk+"/before.img", disk+"/after.img")
	wantSaying(t, must(open(t, image.Config{Dir: mount("after")}).Pull(t.Context(), name, never)), text)
}

func lookPath(t *testing.T, program string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("it needs " + program)
	}
	return need.Program(t, program)
}

// startDockerRegistry returns the address of Docker's registry, which lets ann in, and its certificate.
func startDockerRegistry(t *testing.T, dir string) (address string, roots *x509.CertPool) {
	model := httptest.NewTLSServer(nil) // for its certificate and a port: no other process has this network
	model.Close()
	address, pair := model.Listener.Addr().String(), model.TLS.Certificates[0]
	check(errors.Join(
		os.WriteFile(dir+"/ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]}),
			0o600),
		os.WriteFile(dir+"/key.pem", pem.EncodeToMemory(&pem.Block{
			Type:  "PRIVATE KEY",
			Bytes: must(x509.MarshalPKCS8PrivateKey(pair.PrivateKey)),
		}), 0o600),
		os.WriteFile(dir+"/htpasswd", []byte("ann:$2y$04$1ChfzZSbOlcYN8QIlpSWA.GMF8Fip8WTkg7BnlFjGXXnTrjzSeE4i\n"),
			0o600),
		os.WriteFile(dir+"/registry.yaml",
			fmt.Appendf(nil, "version: 0.1\nstorage: {filesystem: {rootdirectory: data}}\n"+
				"auth: {htpasswd: {realm: test, path: htpasswd}}\nhttp: {addr: %q, tls: {certificate: ca.crt, key: key.pem}}\n",
				address), 0o600)))

	var output bytes.Buffer
	server := exec.Command(lookPath(t, "docker-registry"), "serve", "registry.yaml")

	server.Dir, server.Stderr, server.SysProcAttr = dir, &output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started, ended := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread() // Pdeathsig comes when this thread ends, and unpacking ends threads
		started <- server.Start()
		server.Wait()
		close(ended)
	}()

	check(<-started)
	t.Cleanup(func() { server.Process.Kill(); <-ended })

	for ; !chans.IsClosed(ended); time.Sleep(10 * time.Millisecond) {
		if c, err := net.Dial("tcp", address); err == nil {
			c.Close()
			roots = x509.NewCertPool()
			roots.AddCert(model.Certificate())
			return address, roots
		}
	}

	t.Fatal(output.String())
	return
}

// skopeo writes each form, and Docker's registry serves it with TLS and a password.
func TestRealRegistryAndArchives(t *testing.T) {
	scale.Nightly(t)

	program, disk := lookPath(t, "skopeo"), newDisk(t, "64m")
	address, roots := startDockerRegistry(t, disk)
	skopeo := func(args ...string) {
		t.Helper()
		args = append([]string{
			"--insecure-policy", "--tmpdir", disk, "copy", "--dest-cert-dir", disk, "--dest-creds", "ann:" + secret,
		}, args...)
		cmd := exec.CommandContext(t.Context(), program, args...)

		// Else root gets a cache in /var/lib.
		cmd.Env = append(os.Environ(), "XDG_DATA_HOME="+disk, "_CONTAINERS_ROOTLESS_UID=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("skopeo %q: %v\n%s", args, err, out)
		}
	}

	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()

	s := open(t, image.Config{Dir: disk + "/images", Transport: transport})
	login := as(image.Credential{Registry: address, Username: "ann", Password: secret})

	for i, c := range []struct{ to, flag string }{
		{"docker://", "--format=v2s2"},
		{"docker://", "--format=oci"},
		{"docker://", "--dest-compress-format=zstd"},
		{"docker://", "--dest-compress-format=zstd:chunked"},
		{"docker-archive:", "--quiet"},
		{"oci-archive:", "--quiet"},
	} {
		text, name := strconv.Itoa(i), fmt.Sprintf("%s/app%d:1", address, i)
		first, second := tarOf(file("text", text), file("gone", "")), tarOf(file(".wh.gone", ""), file("text", text))
		check(os.WriteFile(disk+"/in.tar", tarOf(append(layoutEntries(map[string]*draft{"1": newDraft(first, second)}),
			file("oci-layout", `{"imageLayoutVersion":"1.0.0"}`))...), 0o600))

		if c.to == "docker://" {
			skopeo(c.flag, "oci-archive:"+disk+"/in.tar", c.to+name)
			_, err := s.Pull(t.Context(), name, plainly)
			wantError(t, err, image.ErrDenied)
		} else {
			skopeo(c.flag, "oci-archive:"+disk+"/in.tar", c.to+disk+"/"+text+".tar:"+name)
			must(s.Import(t.Context(), bytes.NewReader(must(os.ReadFile(disk+"/"+text+".tar"))), image.ImportOptions{}))
		}

		wantSaying(t, must(s.Pull(t.Context(), name, login)), text)
	}

	_, err := s.Pull(t.Context(), address+"/missing:1", login)
	wantError(t, err, image.ErrNotFound, "manifest unknown")
	_, err = open(t, image.Config{Dir: disk + "/other"}).Pull(t.Context(), address+"/app0:1", login)
	if !errors.As(err, new(x509.UnknownAuthorityError)) {
		t.Errorf("without the certificate: %v", err)
	}
}
