package doctor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/doctor/internal/firewall"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// ownTables drop only what the cluster's policies ask for.
var ownTables = []string{"clusterparts-pods", nft.ProxyTable, nft.PolicyTable}

// readFirewalls reads all three kinds of rules, since a packet must pass them all.
func readFirewalls(ctx context.Context) (tables []*firewall.Table, errs []error) {
	for _, family := range []struct{ name, program, legacyTables string }{
		{"ip", "iptables", "/proc/net/ip_tables_names"},
		{"ip6", "ip6tables", "/proc/net/ip6_tables_names"},
	} {
		onNFTables, legacy := nameIPTables(ctx, family.program)

		// Without the program, nft shows these tables too, though less clearly.
		if text, err := runTool(ctx, onNFTables+"-save"); err == nil {
			tables = append(tables, firewall.ParseIPTables(onNFTables, family.name, string(text))...)
		}

		// The program would load the kernel's module.
		if names, _ := os.ReadFile(family.legacyTables); len(names) > 0 {
			text, err := runTool(ctx, legacy+"-save")
			tables = append(tables, firewall.ParseIPTables(legacy, family.name, string(text))...)
			errs = append(errs, err)
		}

		native, err := readNFTables(ctx, family.name, func(name string) bool {
			return slices.ContainsFunc(tables, func(t *firewall.Table) bool {
				return t.Program == onNFTables && t.Name == name
			})
		})
		tables = append(tables, native...)
		errs = append(errs, err)
	}

	native, err := readNFTables(ctx, "inet", func(name string) bool { return slices.Contains(ownTables, name) })
	errs = slices.DeleteFunc(append(errs, err), func(err error) bool { return err == nil })

	return append(tables, native...), slices.CompactFunc(errs, func(a, b error) bool { return a.Error() == b.Error() })
}

// nameIPTables returns the programs for the two backends. The plain name stands for one of them.
func nameIPTables(ctx context.Context, plain string) (onNFTables, legacy string) {
	if version, _ := runTool(ctx, plain, "--version"); bytes.Contains(version, []byte("nf_tables")) {
		return plain, plain + "-legacy"
	}
	return plain + "-nft", plain
}

// readNFTables lists table by table, since the node's own tables can be huge.
func readNFTables(ctx context.Context, family string, isKnown func(name string) bool) ([]*firewall.Table, error) {
	names, err := listNFTables(ctx, "tables", family)
	if err != nil {
		return nil, err
	}

	var tables []*firewall.Table
	var errs []error
	for _, named := range names {
		if !isKnown(named.Name) {
			whole, err := listNFTables(ctx, "table", family, named.Name)
			tables, errs = append(tables, whole...), append(errs, err)
		}
	}

	return tables, errors.Join(errs...)
}

func listNFTables(ctx context.Context, what ...string) ([]*firewall.Table, error) {
	listing, err := runTool(ctx, "nft", append([]string{"-j", "list"}, what...)...)
	if err != nil {
		return nil, fmt.Errorf("listing the rules of nftables: %w", err)
	}
	return firewall.ParseNFTables(listing)
}

// runTool also looks in /usr/sbin and /sbin, which PATH often lacks.
func runTool(ctx context.Context, name string, args ...string) ([]byte, error) {
	for _, candidate := range []string{name, "/usr/sbin/" + name, "/sbin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return runProgram(ctx, path, args...)
		}
	}
	return nil, &exec.Error{Name: name, Err: exec.ErrNotFound}
}
