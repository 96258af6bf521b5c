package orchestrator

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// maxFounders is the limit of cluster.Config.BootstrapExpect.
const maxFounders = 9

// bootstrapOrder is what "bootstrap" leaves for the next start of the node. It is a file and no setting, so that it
// goes with the disk: a unit that finds an empty directory founds nothing.
type bootstrapOrder struct {
	Token    string `json:"token"`
	Founders int    `json:"founders"`
}

func printFoundingTokens(_ context.Context, call *Call) error {
	forServers, forWorkers := cluster.NewFoundingTokens()
	return call.printf("servers: %s\nworkers: %s\n", forServers, forWorkers)
}

type bootstrapFlags struct{ expect int }

func (f *bootstrapFlags) Validate() error {
	if f.expect < 0 || f.expect > maxFounders {
		return fmt.Errorf("-expect is %d; must be 1 to %d", f.expect, maxFounders)
	}
	return nil
}

func defineBootstrapFlags(flags *flag.FlagSet) any {
	f := new(bootstrapFlags)
	flags.IntVar(&f.expect, "expect", 0, "the `number` of servers that found the cluster (default: one for each SERVER)")
	return f
}

// prepareBootstrap may run at each boot of a machine, so it leaves a node that has been in a cluster alone.
func prepareBootstrap(_ context.Context, call *Call) error {
	s, name := call.settings, call.program.Name
	if err := checkServers(call.Args); err != nil {
		return err
	}

	if !state.IsFoundingToken(s.Token) {
		return fmt.Errorf(`set %s to the token for servers that "%s token new" prints`,
			call.program.tokenVariable(), name)
	}

	servers := normalizeServers(call.Args)
	order := bootstrapOrder{Token: s.Token, Founders: cmp.Or(call.Flags.(*bootstrapFlags).expect, len(servers))}
	if order.Founders > maxFounders {
		return fmt.Errorf("%d servers are too many to found a cluster; set -expect to at most %d",
			order.Founders, maxFounders)
	}

	// A founder that still waits for the others has a store too, but a restored node has no attempt.
	if s.has(kubeconfigFile) || s.has(serversFile) || s.hasStore() && !s.has(attemptFile) {
		return call.printf("%s has been in a cluster, so nothing is changed.\n", s.Name)
	}

	if err := writeServers(s, attemptFile, servers); err != nil {
		return err
	}

	text, _ := json.Marshal(order) // plain fields
	if err := atomicfile.WriteSynced(s.path(bootstrapFile), text); err != nil {
		return fmt.Errorf("saving the token: %w", err)
	}

	return call.printf("%s is prepared. Start it with \"%s up\", or with the unit.\n", s.Name, name)
}

// readBootstrapOrder returns the zero value if there is no order.
func readBootstrapOrder(s *settings) (order bootstrapOrder, err error) {
	text, err := os.ReadFile(s.path(bootstrapFile))
	if errors.Is(err, fs.ErrNotExist) {
		return order, nil
	}
	if err != nil {
		return order, fmt.Errorf(`reading what "bootstrap" has saved: %w`, err)
	}

	if json.Unmarshal(text, &order) != nil { // its error could quote the token
		return order, fmt.Errorf(`%s is damaged; run "bootstrap" again`, s.path(bootstrapFile))
	}

	return order, nil
}
