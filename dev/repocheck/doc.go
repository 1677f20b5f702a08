// Package repocheck tests the repository's conventions, such as which packages may import each other or a given
// dependency, and that every package is documented. It contains only tests.
package repocheck
