package orchestrator_test

import (
	"os"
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
