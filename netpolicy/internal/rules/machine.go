package rules

import "github.com/clusterparts/clusterparts/internal/nft"

// chainMachine closes the node's own machine to the pods of the classes in SetClosing.
const chainMachine = "machine"

// machineChain returns that chain, and the rule that enters it from the input hook. The kernel's routing has found the
// destination of such a packet to be local, so no list has to be complete or current. An address in SetNode is left to
// the policies, whose rules for nodes match it.
func (f family) machineChain() (enter nft.Rule, chain nft.Chain) {
	name := chainMachine + f.Suffix
	isClosing := appendExprs(f.loadClass(Egress, Admin), nft.InSet(SetClosing, rClass))
	isUnlisted := []nft.Expr{f.DstAddr(rAddr), nft.NotInSet(SetNode+f.Suffix, rAddr)}
	deny := denyUnlessChanged(directionName(Egress) + "-admin-denied" + f.Suffix)

	enter = nft.Rule{ID: name, Exprs: append(f.matchLocalSource(), nft.Jump(name))}
	unlisted := nft.Rule{ID: "unlisted", Exprs: nft.Concat(isClosing, isUnlisted, deny)}
	return enter, nft.Chain{Name: name, Rules: []nft.Rule{unlisted}}
}
