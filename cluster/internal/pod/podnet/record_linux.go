package podnet

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// recordLink has a machineRecord as its alias. A file would not do: the record must go with a reboot, and must stay
// when the node's directory goes.
const (
	recordLink   = nodeLink + "-peer"
	maxAliasSize = 255
)

// machineRecord has what it takes to remove the pod network without its node.
type machineRecord struct {
	owner            string   // see ownerOf
	refusesRedirects bool     // accept_redirects was 0 before the node turned forwarding on
	raisedCloseWait  bool     // see closeWaitPath
	hearing          []string // the links whose accept_ra the node has raised from 1 to 2
}

func ownerOf(nodeDir string) string {
	sum := sha256.Sum256([]byte(nodeDir))
	return fmt.Sprintf("%x", sum[:8])
}

func findRecord(links []rtnetlink.Link) (r machineRecord) {
	i := slices.IndexFunc(links, func(l rtnetlink.Link) bool { return l.Name == recordLink })
	if i < 0 {
		return r
	}

	for word := range strings.FieldsSeq(links[i].Alias) {
		switch key, value, _ := strings.Cut(word, "="); key {
		case "dir":
			r.owner = value
		case "no-redirects":
			r.refusesRedirects = true
		case "close-wait":
			r.raisedCloseWait = true
		case "ra":
			r.hearing = append(r.hearing, value)
		}
	}

	return r
}

// alias leaves out the links that do not fit.
func (r machineRecord) alias() string {
	alias := "dir=" + r.owner
	if r.refusesRedirects {
		alias += " no-redirects"
	}
	if r.raisedCloseWait {
		alias += " close-wait"
	}

	for _, name := range r.hearing {
		if longer := alias + " ra=" + name; len(longer) <= maxAliasSize {
			alias = longer
		}
	}

	return alias
}

// changeRecord also makes this node the owner.
func (p *podNamespaces) changeRecord(change func(*machineRecord)) error {
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		link, err := c.Link(recordLink)
		if err != nil {
			return err
		}

		record := findRecord([]rtnetlink.Link{link})
		record.owner = ownerOf(p.nodeDir)
		change(&record)

		if record.alias() == link.Alias {
			return nil
		}
		return c.SetAlias(link.Index, record.alias())
	})

	if err != nil {
		return fmt.Errorf("setting the alias of the link %s: %w", recordLink, err)
	}

	return nil
}

// Inspect changes nothing. nodeDirs are the absolute paths under which a node may have known its directory. A process
// that may not read the machine's rules finds no pod network, since it cannot have made one.
func Inspect(netNS string, nodeDirs ...string) (found Installation, err error) {
	c, err := rtnetlink.Dial(netNS)
	if err != nil {
		return found, fmt.Errorf("looking for the pod network: %w", err)
	}
	defer c.Close()

	links, err := listCompletely(c.Links)
	if err != nil {
		return found, err
	}

	owner := findRecord(links).owner
	found.IsOwn = slices.ContainsFunc(nodeDirs, func(dir string) bool { return ownerOf(dir) == owner })
	found.IsForeign = owner != "" && !found.IsOwn
	found.HasPods = slices.ContainsFunc(links, func(l rtnetlink.Link) bool { return isPodLink(l.Name) })
	found.Exists = hasLink(links, nodeLink)
	if found.IsForeign { // taking the lock, however briefly, could keep that node from starting
		return found, nil
	}

	hasRules, err := probeRules(netNS)
	found.InUse = errors.Is(err, nft.ErrInUse)
	found.Exists = found.Exists || hasRules || found.InUse

	isOutOfReach := errors.Is(err, os.ErrPermission) || errors.Is(err, errors.ErrUnsupported)
	if err != nil && !found.InUse && (found.Exists || !isOutOfReach) {
		return found, fmt.Errorf("looking for the rules of the pod network: %w", err)
	}

	return found, nil
}

func probeRules(netNS string) (exist bool, err error) {
	c, err := nft.Open(nft.Config{NetNS: netNS, Table: podRulesTable, Exclusive: true})
	if err != nil {
		return false, err
	}
	defer c.Close()

	missing, err := c.TableMissing(context.Background())
	return !missing && err == nil, err
}
