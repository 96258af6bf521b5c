package platformtest

import (
	"flag"
	"fmt"
	"os"
	"testing"
)

var earlierBuild = flag.String("earlier", "", "a `build` of this test with the last release")

func TestReplicasAreUpgradedUnderOldAndNewClients(t *testing.T) {
	if *earlierBuild == "" {
		t.Skip("it runs in the suite upgrade")
	}

	nodes := newProcesses(t, 3)
	for _, p := range nodes {
		p.start(*earlierBuild)
	}

	clients := newProcesses(t, 2)
	for i, build := range []string{*earlierBuild, os.Args[0]} {
		c := clients[i]
		c.settings.Name, c.settings.Secret = fmt.Sprint("client", i), nodes[0].settings.Secret
		c.settings.Join = nodes[0].settings.Join

		c.launch(build)
		check(t, c.client.Call("Client.Open", c.settings, new(None)))
	}

	for _, upgraded := range nodes {
		awaitAdds(t, clients)
		t.Log("upgrading", upgraded.settings.Name)
		call[None](upgraded, "GracefulStop", None(false))
		upgraded.kill()
		upgraded.start(os.Args[0])

		// Each version leads, and the other forwards large groups to it.
		for _, leader := range nodes {
			makeLeader(t, nodes, leader)
			for _, p := range nodes {
				call[None](p, "Write", Load{Prefix: "load/", Writers: 16, Puts: 64, Keys: 16, ValueBytes: 64 << 10})
			}
			awaitAdds(t, clients)
		}
	}

	for _, c := range clients {
		check(t, c.client.Call("Client.Finish", None(false), new(None)))
	}
	checkSameData(t, nodes)
}

// awaitAdds waits until each client has made progress.
func awaitAdds(t *testing.T, clients []*process) {
	t.Helper()
	for _, c := range clients {
		var before, now int64
		check(t, c.client.Call("Client.Added", None(false), &before))
		eventually(t, func() error {
			check(t, c.client.Call("Client.Added", None(false), &now))
			if now < before+50 {
				return fmt.Errorf("%s has made only %d adds", c.settings.Name, now-before)
			}
			return nil
		})
	}
}
