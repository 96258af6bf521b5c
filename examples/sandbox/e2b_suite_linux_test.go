package main

import (
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/imagefile"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

var e2bCheckout = flag.String("e2b", "", "the `directory` with E2B's repository, at the commit that E2B.md names")

// The tests fetch https://PORT-ID.DOMAIN, so the API takes the port of the gateway.
const suiteSettings = `
gateway: {https: "off"}
custom: {listen: "0.0.0.0:443", certificate: api.crt, key: api.key, domain: sandbox.test}
`

// vitestConfig selects the files whose tests need a server, but no public host. The timeout is that of E2B's own.
const vitestConfig = `
import { readdirSync, readFileSync } from 'node:fs'

const needsServer = (file) => /sandboxTest|Sandbox\.create\(template/.test(readFileSync(file))
const include = readdirSync('tests', { recursive: true })
  .filter((name) => /^(api|sandbox)\/.*\.test\.ts$/.test(name) && !/\/(network|internetAccess)\.test/.test(name))
  .map((name) => 'tests/' + name)
  .filter(needsServer)

export default { test: { include, testTimeout: 30_000, isolate: false, maxWorkers: 2 } }
`

// The tests of E2B's JavaScript SDK run unchanged. A test may fail only if E2B.md names it.
func TestE2BSuite(t *testing.T) {
	if *e2bCheckout == "" {
		t.Skip("it needs the flag -e2b")
	}
	need.Programs(t, "bash", "/usr/bin/git", "/usr/bin/python3", "tput")

	s := openSDKSite(t)
	s.installSuite()
	s.issueCertificate()
	s.formCluster(suiteSettings)
	key := s.offerImage(s.baseImage(), "-buffer 3 -memory 256 -disk 256")

	client := must(s.Boot("client"))
	client.Env = append(client.Env, "NODE_EXTRA_CA_CERTS="+filepath.Join(s.project, "ca.crt"),
		"E2B_API_URL=https://api.test", "E2B_SANDBOX_URL=https://api.test", "E2B_API_KEY="+key)
	s.serveNames()

	said, _ := client.Run(t.Context(), nil, "echo nameserver 10.0.0.254 >/run/resolv.conf; cd "+s.project+
		"; node_modules/.bin/vitest run --reporter=json --outputFile=report.json")
	t.Log(said)

	s.judgeReport()
}

// installSuite copies the tests, and leads their imports of the SDK's source to the package from npm.
func (s *sdkSite) installSuite() {
	s.runNPM("install", "vitest@4.1.12")
	s.writeFile(s.project, "vitest.config.js", vitestConfig)

	tests := os.DirFS(filepath.Join(*e2bCheckout, "packages/js-sdk/tests"))
	s.check(os.CopyFS(filepath.Join(s.project, "tests"), tests))

	for _, name := range []string{"src/index.ts", "src/errors.ts", "src/sandbox/filesystem.ts"} {
		s.writeFile(s.project, name, "export * from 'e2b'")
	}
}

func (s *sdkSite) issueCertificate() {
	authority := must(certs.NewAuthority("test", time.Hour))
	root, _, err := authority.PEM()
	s.check(err)
	s.writeFile(s.project, "ca.crt", string(root))

	cert, key, err := authority.Issue("api.test", time.Hour, "*.sandbox.test")
	s.check(err)
	s.writeFile(s.server.Home, "api.crt", string(cert))
	s.writeFile(s.server.Home, "api.key", string(key))
}

// serveNames leads all names below "test" to the server.
func (s *sdkSite) serveNames() {
	names := dns.NewServeMux()
	names.HandleFunc("test.", func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Authoritative = true
		if q := query.Question[0]; q.Qtype == dns.TypeA {
			reply.Answer = []dns.RR{must(dns.NewRR(q.Name + " A " + s.server.Addr.String()))}
		}
		w.WriteMsg(reply)
	})

	conn := must(s.Outside.ListenPacket(s.Context(), "udp", "10.0.0.254:53"))
	s.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, names)
}

// baseImage has what the tests expect of E2B's default template, from this machine's Debian packages.
func (s *sdkSite) baseImage() imagefile.Layer {
	files := busyboxImage()
	files["etc/passwd"] = imagefile.File{Mode: 0o644, Data: []byte(
		"root:x:0:0::/root:/bin/bash\nuser:x:1000:1000::/home/user:/bin/bash\n")}
	files["etc/group"] = imagefile.File{Mode: 0o644, Data: []byte("root:x:0:\nuser:x:1000:\n")}
	files["root/"] = imagefile.File{Mode: 0o700}
	files["home/user/"] = imagefile.File{Mode: 0o777}
	files["usr/bin/python"] = imagefile.File{Link: "python3"}

	for _, program := range []string{"/bin/bash", "/usr/bin/git", "/usr/bin/python3", "/usr/bin/tput"} {
		s.check(files.AddProgram(program[1:], program))
	}

	add := func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && strings.HasPrefix(entry.Name(), "config-"): // for linking with Python
			return fs.SkipDir
		case entry.Type() == fs.ModeSymlink:
			files[name[1:]] = imagefile.File{Link: must(os.Readlink(name))}
		case entry.Type().IsRegular() && filepath.Ext(name) != ".pyc":
			files[name[1:]] = imagefile.File{Mode: 0o755, Data: must(os.ReadFile(name))}
		}
		return nil
	}

	python := filepath.Base(must(filepath.EvalSymlinks("/usr/bin/python3")))
	for _, dir := range []string{"/usr/lib/" + python, "/usr/lib/git-core", "/usr/share/git-core", "/lib/terminfo"} {
		s.check(filepath.WalkDir(dir, add))
	}

	return files
}

func (s *sdkSite) judgeReport() {
	var report struct {
		NumPassedTests, NumTotalTests int
		TestResults                   []struct {
			Name, Message    string
			AssertionResults []struct {
				Title, Status   string
				FailureMessages []string
			}
		}
	}
	s.check(json.Unmarshal(must(os.ReadFile(filepath.Join(s.project, "report.json"))), &report))

	manual := string(must(os.ReadFile("E2B.md")))
	for _, file := range report.TestResults {
		if len(file.AssertionResults) == 0 {
			s.Errorf("%s has not run: %s", file.Name, file.Message)
		}

		for _, test := range file.AssertionResults {
			hasPassed, isKnownMiss := test.Status == "passed", strings.Contains(manual, `| "`+test.Title+`" |`)
			if !hasPassed {
				s.Logf("%s: %q: %.500s", filepath.Base(file.Name), test.Title, test.FailureMessages)
			}
			if hasPassed == isKnownMiss {
				s.Errorf("%q has %s, against E2B.md", test.Title, test.Status)
			}
		}
	}

	s.Logf("%d of %d tests have passed", report.NumPassedTests, report.NumTotalTests)
	if report.NumPassedTests == 0 {
		s.Fail()
	}
}
