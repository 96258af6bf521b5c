package main

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"
)

const cleanNodes = "sn,cpu_milli,memory_mib,gpu,model\nnode-a,64000,1048576,2,P100\nnode-b,96000,512,8,\n"

func editedNodes(oldNew ...string) string { return strings.NewReplacer(oldNew...).Replace(cleanNodes) }

func writeTable(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "table.csv")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSpreadsheetTablesReadLikeCleanOnes(t *testing.T) {
	want, err := readTrace(options{nodes: writeTable(t, cleanNodes), pods: "testdata/pods.csv"})
	if err != nil || want.total != 10_000 {
		t.Fatal(want, err)
	}

	wide, _ := binary.Append(nil, binary.LittleEndian,
		utf16.Encode([]rune("\ufeff"+editedNodes(",", "\t", "\n", "\r\n"))))
	for name, text := range map[string]string{
		"semicolons":       "sep=;\n" + editedNodes(",", ";"),
		"tabs in UTF-16":   string(wide),
		"CR":               editedNodes("\n", "\r"),
		"spaces":           editedNodes(",", " , "),
		"header in words":  editedNodes("sn", "SN", "cpu_milli", "CPU Milli", "memory_mib", "Memory (MiB)"),
		"title":            "GPU\n19\" racks, hall 2\n,,,,\n" + cleanNodes,
		"code block":       "```csv\n" + cleanNodes + "```\n",
		"empty rows":       editedNodes("\n", ",\n,,,\n  \n"),
		"total":            cleanNodes + "Total,160000,1049088,10,\n",
		"unlabeled total":  cleanNodes + ",160000,1049088,10,\n",
		"thousands commas": editedNodes("64000", `"64,000"`, "1048576", `"1,048,576.00"`),
		"thousands others": editedNodes(",", ";", "64000", "64\u00a0000", "96000", "96'000", "1048576", "1.048.576", "512", "512,0"),
		"decimals":         editedNodes(",2,", ",2.0,", "64000", "6.4000E+04"),
		"names":            editedNodes("node-a", "Node A ✅", "node-b", "NODE_B"),
	} {
		if got, err := readTrace(options{nodes: writeTable(t, text), pods: "testdata/pods.csv"}); err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !reflect.DeepEqual(got.nodes, want.nodes) {
			t.Errorf("%s: %v", name, got.nodes)
		}
	}
}

func TestTableMessagesNameCauseAndLine(t *testing.T) {
	for status, cases := range map[int]map[string]string{
		exitFailed: {
			":1: the file is empty":                      "",
			":1: no rows":                                "sn,gpu\n",
			`:1: no column "sn"`:                         editedNodes("sn", "host"),
			":1: no column gpu or cpu_milli":             "sn,cores\na,1\n",
			":1: two columns are named gpu":              editedNodes("model", "GPU"),
			":3: cpu_milli: is empty":                    "Title\n" + editedNodes("64000", ""),
			`:2: cpu_milli: "NaN" is not a number`:       editedNodes("64000", "NaN"),
			`:2: cpu_milli: "2.5" is not a whole number`: editedNodes("64000", "2.5"),
			`:2: cpu_milli: "64.000" has either`:         editedNodes(",", ";", "64000", "64.000"),
			":3: 6 cells":                                editedNodes("96000", "96,000"),
			":2: sn is empty":                            editedNodes("model\n", "model\n,m,MiB,-,\n"),
			":2: a total between":                        editedNodes("node-a", "Subtotal"),
			`:3: sn "node-a" is also on line 2`:          editedNodes("node-b", "node-a"),
			`:2: extraneous or missing "`:                editedNodes("node-a", `"node-a`),
			": is a workbook":                            "PK\x03\x04",
		},
		exitOK: {
			":1: no column gpu: taken as 0": editedNodes("gpu", "cards"),
			":4: skipped as a total":        editedNodes("node-a", "甲", "node-b", "乙") + "合计,,,10,\n",
			":4: counted, although":         cleanNodes + "all,160000,1049088,10,\n",
		},
	} {
		for want, text := range cases {
			got, _, errs := runPlace(t, "", "replay", "-seeds", "1", "-policy", "BestFit",
				"-nodes", writeTable(t, text), "-pods", "testdata/pods.csv")
			if got != status || !strings.Contains(errs, "table.csv"+want) || strings.Count(errs, "\n") != 1 {
				t.Errorf("status %d, %q; want %d, %q", got, errs, status, want)
			}
		}
	}
}

func FuzzNodeTable(f *testing.F) {
	f.Add(cleanNodes)
	f.Add("sn;gpu\n甲;1\n乙;2,0\nx-3;1e1\n" + strings.Repeat("Long ", 60) + ";1\n")
	f.Fuzz(func(t *testing.T, text string) {
		var tr trace
		nodes, err := parseTable("nodes", []byte(text), nodeSchema)
		if err != nil || tr.addNodes(nodes) != nil {
			return
		}
		if state, err := tr.newEmptyCluster(""); err != nil || state.Stats().Nodes != len(nodes.rows) {
			t.Errorf("%v: %v", tr.nodes, err)
		}
	})
}
