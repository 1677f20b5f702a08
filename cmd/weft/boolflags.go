package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// checkSeparateBool rejects `--flag false` for a flag whose value is optional. The parser would turn the flag on, and
// take the word for an argument, such as a peer or a container.
func checkSeparateBool(root *cobra.Command, args []string) error {
	cmd, args, err := root.Find(args)
	if err != nil {
		return nil // Execute reports it
	}

	for i := 0; i+1 < len(args) && args[i] != "--"; i++ {
		var flag *pflag.Flag
		if name, long := strings.CutPrefix(args[i], "--"); long {
			flag = cmd.Flag(name)
		} else if short, ok := strings.CutPrefix(args[i], "-"); ok && len(short) == 1 {
			flag = cmd.Flags().ShorthandLookup(short)
		}

		switch word := strings.ToLower(args[i+1]); {
		case flag == nil:
		case flag.NoOptDefVal == "": // the next word is its value
			i++
		case word != "true" && word != "false":
		case flag.Value.Type() == "bool":
			return usage(cmd, "the value of %s needs an equals sign: --%s=%s", args[i], flag.Name, word)
		default:
			return usageHint(cmd, "turn it on with "+args[i]+", and off with "+args[i]+"=",
				"%s takes neither true nor false", args[i])
		}
	}
	return nil
}
