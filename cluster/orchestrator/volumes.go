package orchestrator

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

func volumeCommands() []Command {
	return []Command{
		{
			Name:          "volume list",
			Summary:       "list the claims, their nodes, and their moves",
			Serve:         listVolumes,
			needsMajority: true,
		},
		{
			Name:          "volume move",
			Arguments:     "CLAIM [NODE]",
			Summary:       "move a claim with its data to another node",
			Flags:         defineMoveFlags,
			Serve:         moveVolume,
			needsMajority: true,
		},
		{
			Name:          "volume cancel",
			Arguments:     "CLAIM",
			Summary:       "abandon the move or the restore of a claim",
			Serve:         cancelTransfer,
			needsMajority: true,
		},
		{
			Name:          "volume backup",
			Arguments:     "CLAIM FILE",
			Summary:       "save the files of a claim as a .tar.gz",
			Flags:         defineVolumeBackupFlags,
			Run:           saveVolumeBackup,
			Serve:         streamVolumeBackup,
			needsMajority: true,
		},
		{
			Name:          "volume restore",
			Arguments:     "CLAIM FILE",
			Summary:       "replace the files of a claim with those of a .tar.gz",
			Flags:         defineVolumeRestoreFlags,
			Run:           sendVolumeBackup,
			Serve:         restoreVolume,
			needsMajority: true,
		},
	}
}

// claimKey accepts NAMESPACE/NAME, and a NAME in the default namespace.
func claimKey(argument string) string {
	if strings.Contains(argument, "/") {
		return argument
	}
	return "default/" + argument
}

func listVolumes(ctx context.Context, call *Call, n *Node) error {
	transfers, err := mover.List(ctx, n.Node)
	if err != nil {
		return err
	}

	described := map[string]string{}
	for _, t := range transfers {
		for _, claim := range t.Claims {
			described[claim] = describeTransfer(t)
		}
	}

	table := newTable(call.Stdout)
	fmt.Fprintln(table, "CLAIM\tNODE\tTRANSFER")

	for row, err := range n.Claims.All(ctx) {
		if err != nil {
			return fmt.Errorf("reading the claims: %w", err)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", row.Key, n.nodeOfClaim(ctx, row.Value), described[row.Key])
	}

	return table.Flush()
}

func (n *Node) nodeOfClaim(ctx context.Context, c workload.Claim) string {
	node := c.Status.Node
	if c.Status.Volume != "" {
		row, _ := n.PersistentVolumes.Get(ctx, c.Status.Volume) // a missing volume has no node
		node = row.Value.Node
	}

	if node == "" {
		return "-"
	}

	return node
}

func describeTransfer(t mover.Transfer) string {
	text := fmt.Sprintf("%s from %s to %s: %s", t.Kind, t.From, t.To, t.Phase)
	if t.Kind == mover.KindRestore {
		text = fmt.Sprintf("%s: %s", t.Kind, t.Phase)
	}
	if t.Message != "" {
		text += ": " + t.Message
	}

	return text
}

const progressInterval = 5 * time.Second

// whileReporting calls wait, and meanwhile prints each change of the transfers that are under way, and of what
// describeWait returns. describeWait may be nil.
func (n *Node) whileReporting(
	ctx context.Context, call *Call, describeWait func(context.Context) string, wait func() error,
) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	wg.Go(func() {
		printed, printedWait := map[string]string{}, ""
		for retry.Sleep(ctx, progressInterval) {
			transfers, _ := mover.List(ctx, n.Node) // a worker cannot, and wait reports any other error
			for _, t := range transfers {
				if text := describeTransfer(t); !t.HasEnded() && text != printed[t.ID] {
					printed[t.ID] = text
					fmt.Fprintf(call.Stdout, "%s: %s\n", strings.Join(t.Claims, ", "), text)
				}
			}

			if describeWait == nil {
				continue
			}
			if text := describeWait(ctx); text != "" && text != printedWait {
				printedWait = text
				fmt.Fprintf(call.Stdout, "Waiting: %s.\n", text)
			}
		}
	})

	return wait()
}

func defineMoveFlags(flags *flag.FlagSet) any {
	opts := new(mover.MoveOptions)
	flags.BoolVar(&opts.Adopt, "adopt", false, "copy nothing, since NODE has the data: after a restore of the cluster")
	flags.BoolVar(&opts.Force, "force", false, deletePodsUsage)
	return opts
}

func moveVolume(ctx context.Context, call *Call, n *Node) error {
	opts := *call.Flags.(*mover.MoveOptions)
	if len(call.Args) > 1 {
		opts.To = call.Args[1]
	}
	if opts.To == "" && (opts.Adopt || len(call.Args) > 1) {
		return errors.New("name the NODE that is to get the claim")
	}

	var done mover.Transfer
	err := n.whileReporting(ctx, call, nil, func() (err error) {
		done, err = mover.Move(ctx, n.Node, claimKey(call.Args[0]), opts)
		return err
	})

	if errors.Is(err, mover.ErrInUse) && done.ID == "" { // a transfer that has begun has it for files that change
		return fmt.Errorf("%w. %s, use -force", err, deletePodsAdvice)
	}
	if err != nil {
		return err
	}

	return printPlaces(call, done)
}

func printPlaces(call *Call, t mover.Transfer) error {
	var text strings.Builder
	for _, claim := range t.Claims {
		fmt.Fprintf(&text, "%s is on %s.\n", claim, t.To)
	}
	if t.Message != "" {
		fmt.Fprintf(&text, "Note: %s.\n", t.Message)
	}

	return call.printf("%s", &text)
}

func cancelTransfer(ctx context.Context, call *Call, n *Node) error {
	claim := claimKey(call.Args[0])
	t, err := mover.Cancel(ctx, n.Node, claim)

	switch {
	case err != nil:
		return err
	case t.ID == "":
		if _, err := n.Claims.Get(ctx, claim); err != nil {
			return fmt.Errorf("claim %q: %w", claim, err)
		}
		return call.printf("%s is neither being moved nor being restored.\n", claim)
	}

	return call.printf("%s\n", describeTransfer(t))
}
