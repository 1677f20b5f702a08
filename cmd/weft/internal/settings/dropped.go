package settings

import (
	"slices"
	"strings"
)

// ReplacedLists returns a warning for each list that loses items in a change from old to next, because a user who means
// to add an item may not expect that. A list that is emptied gets no warning.
func ReplacedLists(old, next Values) (warnings []string) {
	for _, name := range old.Differences(next) {
		_, isList := settingFlags()[name].Value.(*listValue)
		was, is := old.Get(name).Value, next.Get(name).Value
		if !isList || is == "" {
			continue
		}

		if dropped := droppedItems(was, is); len(dropped) > 0 {
			warnings = append(warnings, "--"+name+" replaces the whole list, which drops "+strings.Join(dropped, ", "))
		}
	}
	return warnings
}

// droppedItems returns the items of one value of a list setting that a later value lacks.
func droppedItems(before, after string) []string {
	var had, has []string
	// Both values have passed validation.
	_ = NewList(&had).Set(before)
	_ = NewList(&has).Set(after)
	return slices.DeleteFunc(had, func(item string) bool { return slices.Contains(has, item) })
}
