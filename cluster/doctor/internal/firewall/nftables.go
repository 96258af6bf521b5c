package firewall

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// nftObject is an element of the output of "nft -j list", which libnftables-json(5) describes.
type nftObject struct {
	Table *struct {
		Family, Name string
		Flags        any
	}
	Chain *struct{ Name, Type, Hook, Policy string }
	Rule  *struct {
		Chain string
		Expr  []any
	}
	Set, Map *struct {
		Name string
		Elem []any
	}
}

// ParseNFTables reads the output of "nft -j list" for tables or for the whole ruleset. It leaves out the tables that
// are dormant, or that see no IP packets.
func ParseNFTables(data []byte) (tables []*Table, err error) {
	var listing struct{ Nftables []nftObject }
	if err := json.Unmarshal(data, &listing); err != nil {
		return nil, fmt.Errorf("reading the output of nft: %w", err)
	}

	var parser *nftParser // nil within a table that is left out
	for _, object := range listing.Nftables {
		if t := object.Table; t != nil {
			parser = nil
			isDormant := slices.Contains(asList(t.Flags), any("dormant"))
			if !isDormant && slices.Contains([]string{"ip", "ip6", "inet"}, t.Family) {
				table := &Table{Program: "nft", Family: t.Family, Name: t.Name, chains: map[string][]rule{}}
				parser = &nftParser{table: table, sets: map[string][]any{}}
				tables = append(tables, table)
			}
		} else if parser != nil {
			parser.add(object)
		}
	}

	return tables, nil
}

// nftParser relies on nft, which lists a table's sets before its rules.
type nftParser struct {
	table *Table
	sets  map[string][]any // also maps
}

func (n *nftParser) add(object nftObject) {
	switch chains := n.table.chains; {
	case object.Set != nil:
		n.sets[object.Set.Name] = object.Set.Elem
	case object.Map != nil:
		n.sets[object.Map.Name] = object.Map.Elem
	case object.Chain != nil:
		n.addChain(object.Chain.Name, object.Chain.Type, object.Chain.Hook, object.Chain.Policy)
	case object.Rule != nil:
		rules := chains[object.Rule.Chain]
		number := 1
		if len(rules) > 0 {
			number = rules[len(rules)-1].number + 1
		}
		chains[object.Rule.Chain] = append(rules, n.parseRule(number, object.Rule.Expr)...)
	}
}

func (n *nftParser) addChain(name, kind, hook, policy string) {
	n.table.chains[name] = nil
	if hook == "" || kind == "nat" {
		return
	}

	base := baseChain{name: name, hook: Hook(hook), policy: accepts}
	if policy == "drop" {
		base.policy = drops
	}
	n.table.bases = append(n.table.bases, base)
}

// parseRule returns a rule for each element of a verdict map, and then one for the rest.
func (n *nftParser) parseRule(number int, statements []any) (rules []rule) {
	r := rule{number: number, verdict: continues}
	for _, statement := range statements {
		if r.setNFTVerdict(statement) {
			break
		}

		switch kind, value := onlyMember(statement); kind {
		case "match":
			r.conditions = append(r.conditions, n.parseMatch(asObject(value)))
		case "vmap":
			rules = append(rules, n.expandVerdictMap(r, asObject(value))...)
		case "limit":
			r.conditions = append(r.conditions, always(truthOf(asObject(value)["inv"] != true)))
		case "counter", "log", "mangle", "notrack", "flow", "ct helper":
		case "xt": // an extension of iptables, which may be a match or a target
			r.conditions = append(r.conditions, always(maybe))
			r.verdict = accepts | drops
		default:
			r.conditions = append(r.conditions, always(maybe))
		}
	}

	return append(rules, r)
}

func (r *rule) setNFTVerdict(statement any) (isVerdict bool) {
	switch kind, value := onlyMember(statement); kind {
	case "accept":
		r.verdict = accepts
	case "drop", "reject":
		r.verdict = drops
	case "return":
		r.verdict = returns
	case "continue":
		r.verdict = continues
	case "queue", "synproxy":
		r.verdict = accepts | drops
	case "jump", "goto":
		r.verdict, r.isGoto = continues, kind == "goto"
		r.target, _ = asObject(value)["target"].(string)
	default:
		return false
	}

	return true
}

func (n *nftParser) expandVerdictMap(before rule, verdictMap map[string]any) (rules []rule) {
	for _, element := range n.listElements(verdictMap["data"]) {
		if pair := asList(element); len(pair) == 2 {
			match := n.parseMatch(map[string]any{"op": "==", "left": verdictMap["key"], "right": pair[0]})

			r := before
			r.conditions = append(slices.Clone(before.conditions), match)
			r.setNFTVerdict(pair[1])
			rules = append(rules, r)
		}
	}

	return rules
}

// listElements returns the elements of a set, or else the value itself.
func (n *nftParser) listElements(value any) []any {
	if name, isText := value.(string); isText && strings.HasPrefix(name, "@") {
		return n.sets[name[1:]]
	}
	if kind, elements := onlyMember(value); kind == "set" {
		return asList(elements)
	}
	return asList(value)
}

func asObject(value any) map[string]any {
	object, _ := value.(map[string]any)
	return object
}

// asList returns a list of one for a value that is no list, as nft writes it.
func asList(value any) []any {
	if list, isList := value.([]any); isList {
		return list
	}
	return []any{value}
}

// onlyMember takes an expression or a statement apart. The name is "" for a plain value.
func onlyMember(value any) (name string, member any) {
	for name, member := range asObject(value) {
		return name, member
	}
	return "", nil
}
