package netpolicy

import (
	"encoding/json"
	"fmt"
	"html"
	"slices"
	"strconv"
	"strings"
)

// Matrix shows which ends may connect to which, and on which ports. A Matrix omits the same flows as Diff.
type Matrix struct {
	Groups []Ends  // a partition of the ends into those treated alike; groups with pods come first
	Flows  []Flows // everything that is allowed, as from Diff(nil, p)

	groupOf   []int // for each end, its index in Groups
	sampleEnd []int // for each group, one of its ends
}

// Matrix computes everything that p allows.
func (p *Policies) Matrix() *Matrix {
	all, allowed, _ := diffSnapshots(nil, snapshotOf(p))
	ends := all.ends

	m := &Matrix{Flows: allowed, groupOf: make([]int, len(ends))}
	groups := map[int]int{}
	for i, g := range groupEqualEnds(len(ends), allowed) {
		n, ok := groups[g]
		if !ok {
			n = len(m.sampleEnd)
			groups[g], m.sampleEnd = n, append(m.sampleEnd, i)
			m.Groups = append(m.Groups, Ends{all, newBitset(len(ends))})
		}
		m.groupOf[i] = n
		m.Groups[n].in.Set(i)
	}

	return m
}

// groupEqualEnds gives the same number to ends that are members of the same sets, by partition refinement.
func groupEqualEnds(ends int, flows []Flows) []int {
	number, size := make([]int, ends), []int{ends}
	for _, f := range flows {
		for _, set := range [...]bitset{f.From.in, f.To.in} {
			in := map[int]int{} // how many ends of each group the set has
			for i := range set.All() {
				in[number[i]]++
			}

			for g, n := range in {
				if n < size[g] { // the set splits the group
					in[g] = len(size)
					size[g] -= n
					size = append(size, n)
				} else {
					in[g] = g
				}
			}

			for i := range set.All() {
				number[i] = in[number[i]]
			}
		}
	}

	return number
}

// matrixCells renders a Matrix. A cell is an index into texts.
type matrixCells struct {
	*Matrix
	names    []string // of the groups
	pods     []int    // the number of pods in each group
	texts    []string
	index    map[string]int
	flowText []int // the text for each of Flows
}

// Indexes of the predefined texts.
const (
	cellNoPort = iota
	cellEveryPort
	cellNotApplicable
)

func (m *Matrix) buildCells() *matrixCells {
	c := &matrixCells{Matrix: m, index: map[string]int{}}
	for _, t := range [...]string{
		cellNoPort:        "no port",
		cellEveryPort:     "every port",
		cellNotApplicable: "not for policies to say",
	} {
		c.internText(t)
	}

	for _, g := range m.Groups {
		c.names = append(c.names, g.String())
		c.pods = append(c.pods, len(g.Pods()))
	}

	for _, f := range m.Flows {
		c.flowText = append(c.flowText, c.internText(f.describePorts()))
	}

	return c
}

func (c *matrixCells) internText(t string) int {
	n, ok := c.index[t]
	if !ok {
		n = len(c.texts)
		c.index[t], c.texts = n, append(c.texts, t)
	}
	return n
}

// rowTexts returns the cells for connections from one group to every group.
func (c *matrixCells) rowTexts(from int) []int {
	row := make([]int, len(c.Groups))
	for i, f := range c.Flows {
		if !f.From.in.Has(c.sampleEnd[from]) {
			continue
		}

		for end := range f.To.in.All() {
			to := c.groupOf[end]
			switch {
			case c.sampleEnd[to] != end:
			case row[to] == cellNoPort:
				row[to] = c.flowText[i]
			default: // the flows of the other address family
				row[to] = c.internText(c.texts[row[to]] + "; " + c.texts[c.flowText[i]])
			}
		}
	}

	for to := range row {
		if c.pods[from]+c.pods[to] == 0 || from == to && c.pods[to] == 1 {
			row[to] = cellNotApplicable
		}
	}

	return row
}

// String returns a table with a row per source and a column per destination, followed by a legend.
func (m *Matrix) String() string {
	c := m.buildCells()
	signs := map[int]string{}

	var usual, others []int // texts that are in the table
	width := len(strconv.Itoa(len(m.Groups)))
	for i := range m.Groups {
		for _, text := range c.rowTexts(i) {
			switch {
			case signs[text] != "":
			case text <= cellNotApplicable:
				signs[text] = [...]string{cellNoPort: "-", cellEveryPort: "+", cellNotApplicable: "."}[text]
				usual = append(usual, text)
			default:
				for n := len(others); n >= 0; n = n/26 - 1 { // a to z, aa, ab …
					signs[text] = string(rune('a'+n%26)) + signs[text]
				}
				others = append(others, text)
				width = max(width, len(signs[text]))
			}
		}
	}

	slices.Sort(usual)
	var b strings.Builder
	fmt.Fprintf(&b, "%*s", width, "")

	for i := range m.Groups {
		fmt.Fprintf(&b, " %*d", width, i+1)
	}

	for i, name := range c.names {
		fmt.Fprintf(&b, "\n%*d", width, i+1)
		for _, text := range c.rowTexts(i) {
			fmt.Fprintf(&b, " %*s", width, signs[text])
		}
		b.WriteString("  " + name)
	}

	b.WriteString("\n\n")
	for _, text := range append(usual, others...) {
		fmt.Fprintf(&b, "%s %s\n", signs[text], c.texts[text])
	}

	return b.String()
}

// MarshalJSON writes Groups, and Flows as zero-based indexes into Groups.
func (m *Matrix) MarshalJSON() ([]byte, error) {
	type flows struct {
		From   []int    `json:"from"`
		To     []int    `json:"to"`
		Ports  []string `json:"ports"`
		Family int      `json:"family,omitempty"`
	}

	within := func(e Ends) (list []int) {
		for i, end := range m.sampleEnd {
			if e.in.Has(end) {
				list = append(list, i)
			}
		}
		return list
	}

	all := []flows{}
	for _, f := range m.Flows {
		all = append(all, flows{within(f.From), within(f.To), f.portStrings(), f.Family})
	}

	return json.Marshal(struct {
		Groups []Ends  `json:"groups"`
		Flows  []flows `json:"flows"`
	}{m.Groups, all})
}

// SVG draws the table, with the ports as tooltips.
func (m *Matrix) SVG() string {
	const side, letter, top = 12, 6, 36 // pixels
	c := m.buildCells()
	longest := 0
	for _, name := range c.names {
		longest = max(longest, len(name))
	}

	size := side * len(m.Groups)
	var b strings.Builder
	fmt.Fprintf(
		&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="monospace" font-size="10">`+
			"\n", size+5*side+letter*longest, top+size,
	)

	for i, name := range c.names {
		row := c.rowTexts(i)
		for from, to := 0, 0; from < len(row); from = to {
			for to < len(row) && row[to] == row[from] {
				to++
			}

			colour := [...]string{
				cellNoPort:            "#c0392b",
				cellEveryPort:         "#7fb77e",
				cellNotApplicable:     "#e8e8e8",
				cellNotApplicable + 1: "#e9b44c",
			}[min(row[from], cellNotApplicable+1)]

			fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"><title>%s</title></rect>`+"\n",
				from*side, top+i*side, (to-from)*side, side-1, colour, html.EscapeString(c.texts[row[from]]))
		}

		fmt.Fprintf(&b, `<text x="%d" y="%d">%d %s</text>`+"\n", size+side/2, top+i*side+side-3, i+1,
			html.EscapeString(name))
	}

	for i := range c.names {
		fmt.Fprintf(&b,
			`<text transform="translate(%d %d) rotate(-90)">%d</text><path d="M%d.5 %d v%d" stroke="white"/>`+"\n",
			i*side+side-3, top-3, i+1, i*side+side-1, top, size)
	}

	b.WriteString("</svg>\n")
	return b.String()
}
