# For tools/lint. These checks are left out:
#   easily-swappable-parameters, narrowing-conversions, implicit-widening-*  fire on ordinary C; -Wconversion finds real losses
#   reserved-identifier (cert-dcl37-c, cert-dcl51-cpp)                        the linker's --wrap needs names such as __wrap_x
#   suspicious-string-compare                                                 the project writes `if (strcmp(a, b))`
#   insecureAPI.DeprecatedOrUnsafeBufferHandling                              asks for memcpy_s, which glibc does not have
Checks: >
  -*,
  bugprone-*,
  -bugprone-easily-swappable-parameters,
  -bugprone-implicit-widening-of-multiplication-result,
  -bugprone-narrowing-conversions,
  -bugprone-reserved-identifier,
  -bugprone-suspicious-string-compare,
  cert-*,
  -cert-dcl37-c,
  -cert-dcl51-cpp,
  clang-analyzer-*,
  -clang-analyzer-security.insecureAPI.DeprecatedOrUnsafeBufferHandling,
  misc-redundant-expression,
  performance-*,
  readability-duplicate-include,
  readability-misleading-indentation,
  readability-misplaced-array-index,
  readability-redundant-control-flow,
  readability-redundant-declaration
WarningsAsErrors: '*'
