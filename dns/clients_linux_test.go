package dns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// lookupC is a client program that resolves names with its C library, as configured in /etc/resolv.conf.
const lookupC = `
#include <netdb.h>
#include <stdio.h>
int main(int argc, char **argv) {
	char text[64];
	struct addrinfo *all, hints = {.ai_socktype = SOCK_STREAM};
	int err = getaddrinfo(argv[1], 0, &hints, &all);
	if (err) return fprintf(stderr, "%s\n", gai_strerror(err)), 1;
	for (; all; all = all->ai_next)
		if (!getnameinfo(all->ai_addr, all->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST)) puts(text);
}`

// TestLookup is the Go client that TestClients runs as a subprocess.
func TestLookup(t *testing.T) {
	name := os.Getenv("CLUSTERPARTS_LOOKUP")
	if name == "" {
		return
	}
	all, err := net.DefaultResolver.LookupHost(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Println(strings.Join(all, "\n"))
}

// Real stub resolvers find services and upstream names as they would in a pod: with a search list, ndots:5, both
// families at once, and TCP for long answers. musl 1.2.3 and older have no TCP fallback.
func TestClients(t *testing.T) {
	scale.Gate(t)
	need.Programs(t, "getent", "unshare", "mount", "musl-gcc")

	dir := t.TempDir()
	conf := filepath.Join(dir, "resolv.conf")
	source := filepath.Join(dir, "lookup.c")
	musl := filepath.Join(dir, "lookup")

	const text = "nameserver 127.0.0.1\nsearch shop.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5 timeout:10\n"
	if err := errors.Join(os.WriteFile(conf, []byte(text), 0o644),
		os.WriteFile(source, []byte(lookupC), 0o644)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "musl-gcc", "-static", "-o", musl,
		source).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	node := nstest.New(t).Host("node")
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})

	err = z.Apply([]clusterparts.Service{
		webService("10.0.0.1", "fd00::1"),
		headlessService(200),
		{Namespace: "shop", Name: "away", ExternalName: "www.example.com"},
	})
	if err != nil {
		t.Fatal(err)
	}

	world := newZone(t, ZoneConfig{Origin: "com."})
	if err := errors.Join(world.Set("www.example", Record{Type: "A", Data: "192.0.2.1"},
		Record{Type: "AAAA", Data: "2001:db8::1"}), world.Sync(0)); err != nil {
		t.Fatal(err)
	}

	var srv *Server
	if err := node.Do(func() error {
		up, err := Open(Config{Listen: []string{"127.0.0.2:53"}, Routes: map[string]Source{"com.": world}})
		if err != nil {
			return err
		}
		t.Cleanup(func() { up.Close() })

		f, err := NewForwarder(ForwardConfig{Upstreams: up.Addrs()})
		if err != nil {
			return err
		}
		t.Cleanup(func() { f.Close() })

		routes := map[string]Source{".": f}
		for _, o := range z.Origins() {
			routes[o] = z
		}

		srv, err = Open(Config{
			Listen:    []string{"127.0.0.1:53"},
			Routes:    routes,
			Recursion: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
		})

		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	for client, program := range map[string]string{
		"glibc": `exec getent ahosts "$1"`, "musl": `exec "$2" "$1"`,
		"Go":  `CLUSTERPARTS_LOOKUP="$1" GODEBUG=netdns=go exec "$3" -test.run=^TestLookup$`,
		"cgo": `CLUSTERPARTS_LOOKUP="$1" GODEBUG=netdns=cgo exec "$3" -test.run=^TestLookup$`,
	} {
		found := func(name string) (addrs []string) {
			t.Helper()
			var out []byte
			if err := node.Do(func() (err error) {
				out, err = exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c",
					`mount --bind "$0" /etc/resolv.conf && `+program, conf, name, musl, self).CombinedOutput()
				return err
			}); err != nil {
				t.Errorf("%s, %s: %v: %s", client, name, err, out)
			}

			for line := range strings.Lines(string(out)) {
				if a, err := netip.ParseAddr(strings.Fields(line)[0]); err == nil {
					addrs = append(addrs, a.String())
				}
			}

			slices.Sort(addrs)
			return slices.Compact(addrs)
		}

		for name, want := range map[string]string{
			"web":                         "10.0.0.1 fd00::1",
			"web.shop":                    "10.0.0.1 fd00::1",
			"web.shop.svc":                "10.0.0.1 fd00::1",
			"WEB.shop.svc.cluster.local.": "10.0.0.1 fd00::1",
			"www.example.com":             "192.0.2.1 2001:db8::1",
			"away":                        "192.0.2.1 2001:db8::1",
		} {
			if got := strings.Join(found(name), " "); got != want {
				t.Errorf("%s, %s: %s", client, name, got)
			}
		}

		if got := len(found("db")); got != 200 && (client != "musl" || got < 20) {
			t.Errorf("%s, a headless service: %d addresses", client, got)
		}
	}

	if st := srv.Stats(); st.TCP == 0 || st.NXDomain == 0 || st.FormErr+st.Refused+st.ServFail > 0 {
		t.Errorf("%+v", st)
	}
}

// dig, kdig and drill can parse the answers.
func TestCommandLineClients(t *testing.T) {
	scale.Gate(t)

	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), headlessService(200)}); err != nil {
		t.Fatal(err)
	}

	routes := map[string]Source{}
	for _, o := range z.Origins() {
		routes[o] = z
	}

	srv, err := Open(Config{Routes: routes})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	port := fmt.Sprint(srv.Addr().Port())
	for client, args := range map[string][]string{
		"dig": {"@127.0.0.1", "-p", port}, "kdig": {"@127.0.0.1", "-p", port}, "drill": {"-p", port, "@127.0.0.1"},
	} {
		need.Programs(t, client)

		for _, c := range []struct {
			name, kind string
			answers    int
		}{
			{"web.shop.svc.cluster.local", "A", 1},
			{"web.shop.svc.cluster.local", "AAAA", 0},
			{"none.shop.svc.cluster.local", "A", 0},
			{"db.shop.svc.cluster.local", "A", 200}, // TC, then TCP
			{"_peer._tcp.db.shop.svc.cluster.local", "SRV", 200},
			{"3.0.1.10.in-addr.arpa", "PTR", 1},
			{"cluster.local", "SOA", 1},
			{"dns-version.cluster.local", "TXT", 1},
			{"cluster.local", "ANY", 1},
		} {
			all := append(slices.Clone(args), c.name, c.kind)
			if client == "drill" && c.answers == 200 {
				all = append(all, "-t") // it has no automatic TCP fallback
			}

			out, err := exec.CommandContext(t.Context(), client, all...).CombinedOutput()
			got := 0
			for line := range strings.Lines(string(out)) {
				fields := strings.Fields(line)
				if len(fields) > 4 && strings.EqualFold(fields[0], c.name+".") && fields[2] == "IN" {
					got++
				}
			}

			if err != nil || got != c.answers || strings.Contains(strings.ToLower(string(out)), "malformed") {
				t.Errorf("%s %s %s: %d answers, %v\n%s", client, c.name, c.kind, got, err, out)
			}
		}
	}
}

func TestDigSeesHostsAndNewRoutes(t *testing.T) {
	scale.Gate(t)
	dig := need.Program(t, "dig")

	up := serveZones(t, loadedZone(t, "* A 192.0.2.1"))
	f, err := NewForwarder(ForwardConfig{Upstreams: up.Addrs(), ForceTCP: true})
	mustSucceed(t, err)
	defer f.Close()

	srv, err := Open(Config{
		Routes:    map[string]Source{"cluster.local": webZone(t)},
		Hosts:     map[string][]Record{"git.corp.test": {{Type: "A", Data: "10.0.0.7"}}},
		Recursion: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	})
	mustSucceed(t, err)
	defer srv.Close()

	wantOutput := func(question, want string) {
		t.Helper()
		args := append([]string{"@127.0.0.1", "-p", fmt.Sprint(srv.Addr().Port())}, strings.Fields(question)...)
		out, err := exec.CommandContext(t.Context(), dig, args...).CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("dig %s lacks %q: %v\n%s", question, want, err, out)
		}
	}

	wantOutput("pages.git.corp.test", "status: REFUSED")
	mustSucceed(t, srv.SetRoutes(map[string]Source{".": f}))

	wantOutput("pages.git.corp.test", "192.0.2.1")
	wantOutput("git.corp.test +tcp", "10.0.0.7")
	wantOutput("git.corp.test AAAA", "qr aa rd ra; QUERY: 1, ANSWER: 0")
	wantOutput("-x 10.0.0.7", "git.corp.test.")
}
