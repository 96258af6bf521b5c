package orchestrator_test

import (
	"os"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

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
		{"version", "[", 0, "orchestrator devel (go"},
		{"--version", "[", 0, "orchestrator devel (go"},
		{"help", "", 0, "[flags]\n\nGetting started:\n  up "},
		{"help up", "", 0, "usage: orchestrator up"},
		{"up -h", "", 0, "Run this machine's node"},
		{"help token login", "", 0, "Print a token for the dashboard"},
		{"help stats", "", 2, `no command "stats"`},
		{"demo -h", "", 0, "-stay"},
		{"status", "", 1, `"orchestrator up" starts a new cluster`},
		{"status", "api:\n\tlisten: x", 1, "line 3: a tab"},
		{"status", "labels:\n \u00a0a: b", 1, "line 3: a no-break space"},
		{"status", "```", 1, "line 2: a Markdown code fence"},
		{"settings set name a", "api:\n\u00a0\u00a0listen: x", 1, "line 3: a no-break space"},
		{"stats", "", 2, `no command "stats"`},
		{"token", "", 2, "token worker"},
		{"image push app.tar", "", 2, "NAME:TAG is missing"},
		{"status now", "", 2, `unexpected argument "now"`},
		{"token worker -user ann", "", 2, "not defined: -user"},
		{"token worker -ttl 0", "", 2, "-ttl must be"},
		{"token worker -ttl week", "", 2, "-ttl"},
		{"token worker -ttl 30d", "", 2, "the largest unit is h"},
		{"token login -user=", "", 2, "must not be empty"},
		{"kubeconfig -group viewers", "", 2, "-group needs -user"},
		{"status", "", 1, "no node is running"},
		{"leave -dir mistyped", "", 1, "the directory holds none; check -dir"},
		{"status", "failover: 10", 1, "failover: is 10; must be a time such as 30s"},
		{"status", "backups: {every: 6}", 1, "backups.every: is 6; must be a time"},
		{"status -config missing.yaml", "", 1, "missing.yaml"},
		{"status", "api: {lisen: x}", 1, `unknown field "api.lisen"`},
		{"status", "dir: twice", 1, `"dir" already set`},
		{"status", "join: 5", 1, "join"},
		{"status", "[", 1, "config.yaml"},
		{"status", "failover: soon", 1, "failover"},
		{"status", "taints: [a=b:Never]", 1, "taints[0]"},
		{"status", "network: {pods: [10.1.0.0]}", 1, "10.1.0.0"},
		{"image push missing.tar app:1", "", 1, "missing.tar"},
		{"backup saved", "", 1, "no node is running"},
		{"backup config.yaml", "", 1, "config.yaml stays, since it is not an intact backup of a cluster"},
		{"volume backup data config.yaml", "", 1, "config.yaml stays, since it is not a backup of a claim"},
		{"restore config.yaml", "", 1, "not an intact backup"},
	} {
		config := "dir: node\n" + c.config
		writeText(t, "config.yaml", config)
		expectRun(t, orchestrator.Options{}, c.line, c.exitCode, c.want)

		if left := must(os.ReadDir(".")); len(left) != 1 || readText("config.yaml") != config {
			t.Fatalf("%q has changed the files: %v", c.line, left)
		}
	}
}

func TestNameOfAGroupListsOnlyThatGroup(t *testing.T) {
	options := useSettings(t, "", printingCommand("room list", ""))

	for group, member := range map[string]string{"token": "token login", "image": "image push", "room": "room list"} {
		exitCodes := map[string]int{group: 2, group + " typo -h": 2, group + " -h": 0, "help " + group: 0}
		for line, exitCode := range exitCodes {
			if said := expectRun(t, options, line, exitCode, member); strings.Contains(said, "uninstall") {
				t.Errorf("%q lists other commands too:\n%s", line, said)
			}
		}
	}
}
