/* All kernels, as one module. */
#include "gpu/decode.cu"
#include "gpu/find.cu"
#include "gpu/kept.cu"
#include "gpu/overwrite.cu"
#include "gpu/survey.cu"
