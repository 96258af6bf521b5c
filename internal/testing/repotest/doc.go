// Package repotest tests the repository as a whole: the directions of its imports, the rules of CONTRIBUTING.md, its
// documentation and its modules. It has no code but these tests.
package repotest
