// Package tooltest has tests with the real kubectl, Helm and k9s, and a comparison with Kubernetes' own control plane.
// They run in a network namespace that has only loopback, and only with the flag -tools: see
// ".ci/nightly kubernetes tools validation".
//
// A script in testdata has commands for bash, each followed by regular expressions that its output must match once all
// its white space is single spaces. A command after "$" must succeed, one after "!" must fail, and one after "~" is
// repeated until all is well. One after "&" runs in the background.
package tooltest
