package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
)

const keysAreRotated = `The CA of the nodes and the key of the Secrets are replaced. Make a new backup now.
Keep a copy of this server's secrets.key elsewhere: the key of a former server opens only the earlier backups.
`

const loginsStay = `Kubeconfigs and logins stay valid. If a server was compromised, repeat this with -logins.
`

const loginsHaveEnded = `All kubeconfigs and logins have ended. %s is renewed; the other servers renew theirs when they restart.
`

type rotateFlags struct {
	cluster.RotateOptions
	logins bool
}

func defineRotateFlags(flags *flag.FlagSet) any {
	f := new(rotateFlags)
	flags.BoolVar(&f.logins, "logins", false, "also replace the CA of the API, which ends all kubeconfigs and logins")
	flags.BoolVar(&f.Force, "force", false, "rotate although a server is stopped, which then gets the new keys too")
	return f
}

func rotateKeys(ctx context.Context, call *Call, n *Node) error {
	flags := call.Flags.(*rotateFlags)

	err := n.RotateKeys(ctx, flags.RotateOptions)
	if errors.Is(err, cluster.ErrNodeInUse) {
		return fmt.Errorf("%w, or use -force", err)
	}
	if err != nil {
		return err
	}

	if !flags.logins {
		return call.printf(keysAreRotated + loginsStay)
	}

	if err := n.API.RotateAuthority(ctx); err != nil {
		return err
	}
	if err := n.saveKubeconfig(ctx); err != nil {
		return err
	}

	return call.printf(keysAreRotated+loginsHaveEnded, n.settings.path(kubeconfigFile))
}
