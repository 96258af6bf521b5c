package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The test binary is also the program, its keeper, and the demo's shop.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-test.") && os.Args[1] != "-long" {
		main()
	}
	os.Exit(m.Run())
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func readText(path string) string { return string(must(os.ReadFile(path))) }

// No case may get as far as to open a node, since this test is not in a site.
func TestBadInputIsExplained(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("ORCHESTRATOR_CONFIG", "config.yaml")
	for _, c := range []struct {
		line, config string
		exitCode     int
		want         string
	}{
		{"", "", 0, "image push FILE NAME:TAG"},
		{"kubeconfig -h", "", 0, "-group"},
		{"stats", "", 2, `no command "stats"`},
		{"token", "", 2, "token worker"},
		{"image push app.tar", "", 2, "NAME:TAG is missing"},
		{"status now", "", 2, `unexpected argument "now"`},
		{"token worker -user ann", "", 2, "not defined: -user"},
		{"token worker -ttl 0", "", 2, "-ttl must be"},
		{"token worker -ttl week", "", 2, "-ttl"},
		{"token login -user=", "", 2, "must not be empty"},
		{"kubeconfig -group viewers", "", 2, "-group needs -user"},
		{"status", "", 1, "no node is running"},
		{"status -config missing.yaml", "", 1, "missing.yaml"},
		{"status", "api: {lisen: x}", 1, `unknown field "api.lisen"`},
		{"status", "dir: twice", 1, `"dir" already set`},
		{"status", "join: 5", 1, "join"},
		{"status", "[", 1, "config.yaml"},
		{"status", "failover: soon", 1, "failover"},
		{"status", "taints: [a=b:Never]", 1, "taints[0]"},
		{"status", "network: {pods: [10.1.0.0]}", 1, "10.1.0.0"},
		{"image push missing.tar app:1", "", 1, "missing.tar"},
		{"backup config.yaml", "", 1, "no node is running"},
		{"restore config.yaml", "", 1, "not an intact backup"},
	} {
		config := "dir: node\n" + c.config
		os.WriteFile("config.yaml", []byte(config), 0o600)
		var out strings.Builder

		code := runCommandLine(t.Context(), strings.Fields(c.line), &out, &out)
		if code != c.exitCode || !strings.Contains(out.String(), c.want) {
			t.Errorf("%+v: exit code %d, and:\n%s", c, code, &out)
		}

		if left := must(os.ReadDir(".")); len(left) != 1 || readText("config.yaml") != config {
			t.Fatalf("%q has changed the files: %v", c.line, left)
		}
	}
}

func TestManualHasAllCommandsAndAValidConfiguration(t *testing.T) {
	manual := readText("../../docs/orchestrator/manual.md")
	for _, c := range commands() {
		if !strings.Contains(manual, "`"+strings.TrimSpace(c.name+" "+c.arguments)+"`") {
			t.Errorf("it lacks %s", c.name)
		}
	}

	err := new(settings).decode([]byte(regexp.MustCompile("(?s)```yaml(.*?)```").FindStringSubmatch(manual)[1]))
	if err != nil {
		t.Error(err)
	}
}

// .ci/systemd tries that of the docs.
func TestUnitIsThatOfTheDocs(t *testing.T) {
	own := regexp.MustCompile(`(?m)^(#|Description=|ExecStart=).*\n`)
	documented := readText("../../docs/library/clusterparts.service")
	if own.ReplaceAllString(systemdUnit, "") != own.ReplaceAllString(documented, "") {
		t.Error("they differ in more than their names and programs")
	}
}

// What would make it longer belongs in the library.
func TestLength(t *testing.T) {
	lines := 0
	for _, file := range must(filepath.Glob("*.go")) {
		if !strings.HasSuffix(file, "_test.go") {
			lines += strings.Count(readText(file), "\n")
		}
	}
	if lines >= 1000 {
		t.Errorf("the program has %d lines; want under 1,000", lines)
	}
}
