# For tools/lint. These checks are left out:
#   easily-swappable-parameters, narrowing-conversions, implicit-widening-*  fire on ordinary C; -Wconversion finds real losses
#   reserved-identifier (cert-dcl37-c, cert-dcl51-cpp)                        the linker's --wrap needs names such as __wrap_x
#   suspicious-string-compare                                                 the project writes `if (strcmp(a, b))`
#   insecureAPI.DeprecatedOrUnsafeBufferHandling                              asks for memcpy_s, which glibc does not have
#   assignment-in-if-condition, inc-dec-in-conditions, casting-through-void,
#   multi-level-implicit-pointer-conversion, cert-int09-c                     forbid ordinary C
#   invalid-enum-default-initialization, EnumCastOutOfRange                   the project writes 0 for "none"
#   GenericTaint                                                              commands run programs that their user names
#   ArrayBound, StdCLibraryFunctions                                          know neither strspn nor other files' invariants
# A new header is checked as a file of its own, and an old one is exempt.
HeaderFilterRegex: '^$'
Checks: >
  -*,
  bugprone-*,
  -bugprone-assignment-in-if-condition,
  -bugprone-casting-through-void,
  -bugprone-easily-swappable-parameters,
  -bugprone-implicit-widening-of-multiplication-result,
  -bugprone-inc-dec-in-conditions,
  -bugprone-invalid-enum-default-initialization,
  -bugprone-multi-level-implicit-pointer-conversion,
  -bugprone-narrowing-conversions,
  -bugprone-reserved-identifier,
  -bugprone-suspicious-string-compare,
  cert-*,
  -cert-dcl37-c,
  -cert-dcl51-cpp,
  -cert-int09-c,
  clang-analyzer-*,
  -clang-analyzer-optin.core.EnumCastOutOfRange,
  -clang-analyzer-optin.taint.GenericTaint,
  -clang-analyzer-security.ArrayBound,
  -clang-analyzer-security.insecureAPI.DeprecatedOrUnsafeBufferHandling,
  -clang-analyzer-unix.StdCLibraryFunctions,
  misc-redundant-expression,
  performance-*,
  readability-duplicate-include,
  readability-misleading-indentation,
  readability-misplaced-array-index,
  readability-redundant-control-flow,
  readability-redundant-declaration
WarningsAsErrors: '*'
